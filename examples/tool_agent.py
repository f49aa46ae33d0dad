"""An agent that knows nothing of pz: it reads a question, calls two tools, and prints its answer.

Train its model on a file of questions and answers:
    pz-agents train --agent "program:python examples/tool_agent.py" --data questions.jsonl ...
"""

import json
import sys
import zlib

from openai import OpenAI

CITIES = [
    *("Paris", "Rome", "Oslo", "Cairo", "Lima", "Tokyo", "Berlin", "Madrid", "Delhi", "Sydney"),
    *("London", "Dublin", "Athens", "Lisbon", "Prague", "Boston", "Chicago", "Denver", "Dallas"),
    *("Miami", "Toronto", "Seoul", "Beijing", "Bangkok", "Moscow", "Warsaw", "Munich", "Milan"),
    *("Venice", "Naples", "Geneva", "Brussels", "Istanbul", "Nairobi", "Havana", "Houston"),
]


def city(person):
    """Stand in for an address book."""
    return CITIES[zlib.crc32(person.encode()) % len(CITIES)]


def temperature(city):
    """Stand in for a weather service."""
    return 10 + zlib.crc32(city.encode()) % 25


def schema(name, description, parameter):
    """Describe a tool that takes one text."""
    parameters = {"type": "object", "properties": {parameter: {"type": "string"}}}
    function = {"name": name, "description": description, "parameters": parameters}
    return {"type": "function", "function": function}


FUNCTIONS = {"city": city, "temperature": temperature}
TOOLS = [
    schema("city", "Where a person lives.", "person"),
    schema("temperature", "The temperature in a city.", "city"),
]


def example(person, place, degrees):
    """Return a solved question as messages."""
    messages = [{"role": "user", "content": f"How warm is it where {person} lives?"}]
    for name, arguments, result in [
        ("city", {"person": person}, place),
        ("temperature", {"city": place}, degrees),
    ]:
        function = {"name": name, "arguments": json.dumps(arguments)}
        call = {"id": f"{name}-{person}", "type": "function", "function": function}
        messages.append({"role": "assistant", "tool_calls": [call]})
        messages.append({"role": "tool", "tool_call_id": call["id"], "content": result})
    return [*messages, {"role": "assistant", "content": degrees}]


def solve(question):
    """Return the model's answer, after at most two rounds of tool calls."""
    client = OpenAI()
    messages = [
        {"role": "system", "content": "Use the tools. Answer with the number alone."},
        *example("Zoe", "Vienna", "17"),
        *example("Tom", "Austin", "31"),
        *example("Lily", "Quito", "12"),
        {"role": "user", "content": question},
    ]
    for _ in range(3):
        response = client.chat.completions.create(model="gpt-4o", messages=messages, tools=TOOLS)
        reply = response.choices[0].message
        if not reply.tool_calls:
            return reply.content
        messages.append(reply)
        for call in reply.tool_calls:
            try:
                result = FUNCTIONS[call.function.name](**json.loads(call.function.arguments))
            except Exception as error:
                result = f"Error: {error}"
            messages.append({"role": "tool", "tool_call_id": call.id, "content": str(result)})
    return "No answer."


if __name__ == "__main__":
    print(solve(sys.stdin.read()))
