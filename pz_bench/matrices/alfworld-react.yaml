# ALFWorld as in ReAct: the 134 unseen games, two examples of the task's type, no list of commands.
#   pz-bench run --matrix alfworld-react --model openai:NAME@URL
name: alfworld-react
title: ALFWorld, by ReAct's protocol
question: Where does the model stand among ReAct's results on the unseen games?
leaderboard:
  source: ReAct, arXiv:2210.03629; ysymyth/ReAct at 6bdb3a1
  measure: success within 49 turns, thoughts included
  datasets: [alfworld]
  departures:
    - ReAct uses text completion. pz sends the same text as one chat message, after a system message
      that asks for the next line, and removes a ">" before the reply.
    - The games are those of ALFWorld 0.4.2, which reworded some texts. Arrivals and the answer to
      "put" are shown in the examples' words.
    - Besides "put X in/on Y", the games accept "put X in Y", "put X on Y" and "move X to Y". ReAct's
      games did not, so a model that strays from the examples scores higher here.
    - A transcript that outgrows the model's context loses its oldest turns, with a warning.
published:
  - {system: text-davinci-002, source: &readme "ReAct's README", scores: {Overall: 78.4}}
  - {system: "PaLM-540B, best of 6 prompts", source: *readme, scores: {Overall: 70.9}}
  - {system: "PaLM-540B, mean of 6 prompts", source: "ReAct's table 3, second-hand", scores: {Overall: 57}}
rows:
  - algorithms: [templated]
    models: [smollm2]
    environments: [pz/ALFWorld-v0]
    env_kwargs: {split: valid_unseen}
    episodes: 134
    max_turns: 49
    max_invalid_streak: 1000
    max_repeats: 1000
    max_tokens: 100000000
    agent_kwargs: {temperature: 0, max_new_tokens: 100}
    protocol:
      name: react
      list_commands: false
      opening: '{{ observation.split("\n\n")[1:] | join("\n") }}'
      intercept: [{pattern: "^think:", answer: OK., valid: true}]
      prompt:
        sources:
          examples:
            url: https://raw.githubusercontent.com/ysymyth/ReAct/6bdb3a1fd38b8188fc7ba4102969fe483df8fdc9/prompts/alfworld_3prompts.json
            sha256: a10976b4ae99f4802aa9e621933bb71065ae103f2bd273a24466ab1005fbc45a
            licence: MIT
            optional: true
          notebook:
            url: https://raw.githubusercontent.com/ysymyth/ReAct/6bdb3a1fd38b8188fc7ba4102969fe483df8fdc9/alfworld.ipynb
            sha256: bf13b2d204e89d2a078eec19d44b03ebbebb55114322d2573fa070b78316645b
            licence: MIT
            optional: true
        conversation: false
        stop: ["\n"]
        command: '{{ reply | sub("^ *>") }}'
        system: Continue the transcript. Reply with the one line that follows its last ">".
        user: |-
          {% macro old_words(text) -%}
          {{ text | sub("^You arrive at [^.]*[.] ") | sub("^You move (.*) to the ", "You put \\1 in/on the ") }}
          {%- endmacro -%}
          {% if examples and notebook -%}
          {% set kind = {
            "look_at_obj_in_light": "examine", "pick_clean_then_place_in_recep": "clean",
            "pick_heat_then_place_in_recep": "heat", "pick_cool_then_place_in_recep": "cool",
            "pick_two_obj_and_place": "puttwo"}.get(extra["task_type"], "put") -%}
          {% set before, after = notebook | findall("prompt = '([A-Z][A-Za-z .]+).*?([A-Z][a-z .]+)") | first -%}
          {{ before }}
          {{ examples["react_" ~ kind ~ "_1"] }}{{ examples["react_" ~ kind ~ "_0"] }}
          {{ after }}
          {% else -%}
          Do the household task below. A line that begins with "think:" is a note to yourself.
          Commands: go to Y, open Y, take X from Y, put X in/on Y, use X, clean X with Y, heat X with Y,
          cool X with Y. Name things with their number, as in: take mug 1 from shelf 2.

          {% endif -%}
          {{ opening }}
          {% for past in history -%}
          > {{ past.command }}
          {{ old_words(observation if loop.last else loop.nextitem.observation) }}
          {% endfor -%}
          >
