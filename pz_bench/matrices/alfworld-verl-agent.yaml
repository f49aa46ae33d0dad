# ALFWorld as verl-agent validates it: the seen games, listed commands, the last two turns.
#   pz-bench run --matrix alfworld-verl-agent --model openai:NAME@URL
name: alfworld-verl-agent
title: ALFWorld, by verl-agent's protocol
question: Where does the model stand among the models that were trained with verl-agent?
seeds: [0, 1, 2]
leaderboard:
  source: GiGPO, arXiv:2505.10978; langfengQ/verl-agent at 2716b30, read in a fork
  measure: success within 50 turns
  datasets: [alfworld]
  departures:
    - pz plays each of the 140 seen games once a seed. verl-agent draws 128 of them at random.
    - The prompt is that of February 2026. The published figures are from before verl-agent's update
      of June 2025, which by its README raised them slightly.
    - verl-agent stops with an error at a prompt of over 2,048 tokens. pz plays on.
published:
  - {system: Qwen2.5-7B after GiGPO, source: &readme "verl-agent's README", scores: {Overall: 90.8}}
  - {system: Qwen2.5-1.5B after GiGPO, source: *readme, scores: {Overall: 86.7}}
  - {system: Qwen2.5-7B after GRPO, source: &paper "GiGPO's paper, second-hand", scores: {Overall: 77.6}}
  - {system: Qwen2.5-1.5B after GRPO, source: *paper, scores: {Overall: 72.8}}
rows:
  - algorithms: [templated]
    models: [smollm2]
    environments: [pz/ALFWorld-v0]
    env_kwargs: {split: valid_seen, verbatim: true}
    episodes: 140
    max_turns: 50
    max_invalid_streak: 1000
    max_repeats: 1000
    max_tokens: 100000000
    agent_kwargs: {temperature: 0.4, max_new_tokens: 512}
    protocol:
      name: verl-agent
      list_commands: true
      prompt:
        sources:
          original:
            url: https://raw.githubusercontent.com/langfengQ/verl-agent/2716b30b930f4fbddb01798ffcd20e707287680a/agent_system/environments/prompts/alfworld.py
            sha256: f24267701a1d0fffb81c6e9b69f259d63dba9378515db4764f82f13f23bc9084
            licence: Apache-2.0
            optional: true
        conversation: false
        drop_thoughts: false
        # The first tagged action, or else the reply's last 30 characters.
        command: '{{ reply | lower | findall("(?s)<action>(.*?)</action>") | first | default(reply[-30:] | lower) }}'
        user: |-
          {% set task = opening.partition("Your task is to: ")[2] | trim -%}
          {% set listed = "'" ~ commands | reject("eq", "help") | join("'\n '") ~ "'" -%}
          {% set recent %}{% for past in history[-2:] -%}
          [Observation {{ past.number }}: '{{ past.observation }}', Action {{ past.number }}: '{{ past.command }}']
          {% endfor %}{% endset -%}
          {% if original -%}
          {{ (original.ALFWORLD_TEMPLATE if history else original.ALFWORLD_TEMPLATE_NO_HIS).format(
            task_description=task, step_count=turn - 1, current_step=turn,
            history_length=history[-2:] | length, action_history=recent | trim,
            current_observation=observation, admissible_actions=listed) }}
          {%- else -%}
          Household task: {{ task }}
          {{ recent }}Turn {{ turn }}: {{ observation }}
          Commands: [{{ listed }}]
          Think between <think> and </think>. Then put one of the commands between <action> and </action>.
          {%- endif %}
