"""A first agent in each framework, with its defaults: `python first_agents.py FRAMEWORK MODE`.

It answers whether a city is rainy, with a tool (`tools`) or with structured output (`typed`).
Telemetry is off, and any host but loopback is refused.
"""

import json
import os
import sys

from pydantic import BaseModel

NO_TELEMETRY = {
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "LANGSMITH_TRACING": "false",
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "OTEL_SDK_DISABLED": "true",
    "DO_NOT_TRACK": "1",
}
PARAMETERS = {"type": "object", "properties": {"city": {"type": "string"}}}


class Forecast(BaseModel):
    rainy: bool


def weather(city: str) -> str:
    """Tell the weather in a city."""
    return "drizzle"


def openai_agents(task, typed):
    from agents import Agent, Runner, function_tool

    if typed:
        return Runner.run_sync(Agent("Forecaster", output_type=Forecast), task).final_output.rainy
    return Runner.run_sync(Agent("Forecaster", tools=[function_tool(weather)]), task).final_output


def langchain(task, typed):
    from langchain.agents import create_agent

    if typed:
        agent = create_agent("openai:gpt-4o", response_format=Forecast)
        return agent.invoke({"messages": task})["structured_response"].rainy
    return create_agent("openai:gpt-4o", [weather]).invoke({"messages": task})["messages"][-1].text


def dspy(task, typed):
    from dspy import LM, Predict, ReAct, configure

    configure(lm=LM("openai/gpt-4o"))
    signature = "question -> rainy: bool"
    return (Predict(signature) if typed else ReAct(signature, [weather]))(question=task).rainy


def litellm(task, typed):
    from litellm import completion

    chat = [{"role": "user", "content": task}]
    if typed:
        reply = completion("openai/gpt-4o", chat, response_format=Forecast).choices[0].message
        return json.loads(reply.content)["rainy"]
    tool = {"type": "function", "function": {"name": "weather", "parameters": PARAMETERS}}
    while True:
        chat.append(reply := completion("openai/gpt-4o", chat, tools=[tool]).choices[0].message)
        if not reply.tool_calls:
            return reply.content
        for call in reply.tool_calls:
            result = weather(**json.loads(call.function.arguments))
            chat.append({"role": "tool", "tool_call_id": call.id, "content": result})


def anthropic(task, typed):
    from anthropic import Anthropic, beta_tool

    asked = {"model": "claude", "max_tokens": 4096, "messages": [{"role": "user", "content": task}]}
    if typed:
        return Anthropic().messages.parse(**asked, output_format=Forecast).parsed_output.rainy
    runner = Anthropic().beta.messages.tool_runner(**asked, tools=[beta_tool(weather)])
    return "".join(block.text for block in runner.until_done().content)


def refuse_other_hosts(event, arguments):
    if event == "socket.getaddrinfo" and arguments[0] not in ("127.0.0.1", b"127.0.0.1"):
        raise ConnectionError(f"{arguments[0]!r} is not loopback")


if __name__ == "__main__":
    os.environ.update(NO_TELEMETRY)
    sys.addaudithook(refuse_other_hosts)
    sys.stdout.write(str(globals()[sys.argv[1]](sys.stdin.read(), sys.argv[2] == "typed")))
