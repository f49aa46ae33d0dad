# Trains GRPO and GiGPO in ALFWorld by verl-agent's protocol, on two to eight GPUs of 80 GB.
#   pz-bench run --matrix alfworld-rl                        the two baselines
#   pz-bench run --matrix alfworld-rl -a ./mine.py:MINE      your algorithm, with the same settings
#   pz-bench run --matrix alfworld-rl --model mini           two steps on a CPU, to try it
name: alfworld-rl
title: RL in ALFWorld, by verl-agent's protocol
question: Which algorithm trains the best agent, with the same model, prompt and budget?
seeds: [0, 1, 2]
leaderboard:
  source: GiGPO, arXiv:2505.10978; langfengQ/verl-agent at 2716b30, read in a fork
  measure: success within 50 turns
  datasets: [alfworld]
  departures:
    - An evaluation plays each of the 140 seen games once. verl-agent draws 128 of them at random.
    - The loss is the mean over all tokens of an update. verl-agent averages each micro-batch first, so
      its loss depends on the number of GPUs.
    - verl-agent pads a step with copies of random turns, and deals the turns to its GPUs by length
      before it cuts them into updates. pz adds no copies, and cuts the turns in their order.
    - Returns and advantages are computed in float64. verl-agent's float32 can give equal returns
      advantages of up to 0.5.
    - AdamW has no weight decay. verl-agent has 0.01, which at this learning rate changes no float32
      weight.
    - A given command, such as an expert's, is quoted with an empty thought. verl-agent quotes none.
    - The prompt and the settings are those of February 2026. The published figures are from before
      verl-agent's update of June 2025, which by its README raised GiGPO's slightly.
    - verl-agent stops with an error at a prompt of over 2,048 tokens. pz plays on.
published:
  - system: GiGPO, Qwen2.5-1.5B
    source: &paper GiGPO's Table 1, three seeds, read in the papers that reprint it
    scores: {Pick: 94.4, Look: 67.5, Clean: 94.8, Heat: 94.4, Cool: 79.8, Pick2: 76.4, ALFWorld seen: 86.7}
    deviations: {Pick: 5.9, Look: 4.6, Clean: 3.8, Heat: 7.8, Cool: 4.7, Pick2: 5.4, ALFWorld seen: 1.7}
  - system: GRPO, Qwen2.5-1.5B
    source: *paper
    scores: {Pick: 85.3, Look: 53.7, Clean: 84.5, Heat: 78.2, Cool: 59.7, Pick2: 53.5, ALFWorld seen: 72.8}
    deviations: {Pick: 1.5, Look: 8.0, Clean: 6.8, Heat: 7.9, Cool: 5.0, Pick2: 5.6, ALFWorld seen: 3.6}
  - system: untrained Qwen2.5-1.5B
    source: *paper
    scores: {Pick: 5.9, Look: 5.5, Clean: 3.3, Heat: 9.7, Cool: 4.2, Pick2: 0, ALFWorld seen: 4.1}
tables:
  - title: Success by task type
    columns: [ALFWorld seen]
    deviation: true
    training: true
    subsets:
      - {heading: Pick, tasks: "*pick_and_place_simple*"}
      - {heading: Look, tasks: "*look_at_obj_in_light*"}
      - {heading: Clean, tasks: "*pick_clean_then_place*"}
      - {heading: Heat, tasks: "*pick_heat_then_place*"}
      - {heading: Cool, tasks: "*pick_cool_then_place*"}
      - {heading: Pick2, tasks: "*pick_two_obj_and_place*"}
defaults: {max_invalid_streak: 1000, max_repeats: 1000, max_tokens: 100000000}
rows:
  # `templated` is the untrained model, and step 0 of the curves.
  - algorithms: [grpo, gigpo, templated]
    models: [Qwen/Qwen2.5-1.5B-Instruct]
    environments: [pz/ALFWorld-v0]
    column_label: ALFWorld seen
    env_kwargs: {verbatim: true}
    episodes: 140
    max_turns: 50
    agent_kwargs: {temperature: 0.4, max_new_tokens: 512}
    train:
      preset: none
      steps: 150
      groups_per_step: 16
      group_size: 8
      max_new_tokens: 512
      env_reward: 10
      reward_function: pz_bench.protocol.win_rewards:no_bonus
      malformed_penalty: 0.1
      advantages_over: turns
      anchor_states: observations
      max_invalid_streak: 1000
      max_repeats: 1000
      learning_rate: 1.0e-6
      turns_per_update: 256
      options: {beta: 0.01, entropy_coef: 0.001, dual_clip: 3.0}
      eval_episodes: 140
      eval_every: 5
      eval_temperature: 0.4
    protocol:
      name: verl-agent
      training: true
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
        # A thought and an action in their tags, and no Chinese.
        well_formed: >-
          {{ "<think>" in reply and "</think>" in reply and "<action>" in reply | lower
          and "</action>" in reply | lower and not reply | findall("[\u4e00-\u9fff]") }}
        quote: "<think></think><action>{{ command }}</action>"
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
adjust:
  - {algorithm: templated, label: "untrained · {model}"}
  - {model: "Qwen/*-1.5B*", train: {preset: "none,8x80gb-1.5b", fit_gpus: true}}
  - {model: "Qwen/*-7B*", train: {preset: "none,8x80gb-7b", fit_gpus: true}}
  # The bundled model only shows that everything runs. It knows no tags, so it is paid for commands.
  - model: mini
    seeds: [0, 1]
    episodes: 24
    max_turns: 10 # more than an expert's prefix takes
    agent_kwargs: {max_new_tokens: 12}
    protocol: {prompt: {well_formed: "{{ reply | trim in commands }}"}}
    train: {steps: 2, groups_per_step: 2, group_size: 4, max_new_tokens: 12, eval_episodes: 8,
            eval_every: 1}
