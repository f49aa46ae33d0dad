# Trains GRPO and GiGPO in WebShop by verl-agent's protocol, on two to eight GPUs of 80 GB.
#   pz-bench run --matrix webshop-rl                        the two baselines
#   pz-bench run --matrix webshop-rl -a ./mine.py:MINE      your algorithm, with the same settings
#   pz-bench run --matrix webshop-rl --model mini-shop      two steps on a CPU, to try it
name: webshop-rl
title: RL in WebShop, by verl-agent's protocol
question: Which algorithm trains the best agent, with the same model, prompt and budget?
seeds: [0, 1, 2]
by_success: [pz/WebShop-v0]
leaderboard:
  source: GiGPO, arXiv:2505.10978; langfengQ/verl-agent at 2716b30, read in a fork
  measure: success within 15 turns
  datasets: [webshop]
  stand_ins: true # the published figures are of this small shop too
  departures:
    - The final evaluation plays each of the 500 test goals once. verl-agent draws 128 of them at
      random, and 256 for GiGPO.
    - pz trains on the goals from number 1,500 on, so on no test goal. verl-agent's workers each
      shuffle the goals before they split them, so it trains on some goals that it tests.
    - The shop is pz's implementation, with its own search index and draws of prices.
    - The reward finds a title's nouns with a word list. The original uses spaCy.
    - The loss is the mean over all tokens of an update. verl-agent averages each micro-batch first, so
      its loss depends on the number of GPUs.
    - verl-agent pads a step with copies of random turns, and deals the turns to its GPUs by length
      before it cuts them into updates. pz adds no copies, and cuts the turns in their order.
    - Returns and advantages are computed in float64. verl-agent's float32 can give equal returns
      advantages of up to 0.5.
    - AdamW has no weight decay. verl-agent has 0.01, which at this learning rate changes no float32
      weight.
    - A given command, such as an expert's, is quoted with an empty thought. verl-agent quotes none.
    - The prompt and the settings are those of February 2026, and the published figures are older.
    - verl-agent stops with an error at a prompt of over 4,096 tokens. pz plays on.
published:
  - system: GiGPO, Qwen2.5-7B
    source: &paper GiGPO's Table 1, three seeds, read in the papers that reprint it
    scores: {Score: 86.2, Success: 75.2}
    deviations: {Score: 2.6, Success: 3.8}
  - system: GRPO, Qwen2.5-7B
    source: *paper
    scores: {Score: 79.3, Success: 66.1}
    deviations: {Score: 2.8, Success: 3.7}
  - system: GiGPO, Qwen2.5-1.5B
    source: *paper
    scores: {Score: 83.5, Success: 67.4}
    deviations: {Score: 1.8, Success: 4.5}
  - system: GRPO, Qwen2.5-1.5B
    source: *paper
    scores: {Score: 75.8, Success: 56.8}
    deviations: {Score: 3.5, Success: 3.8}
tables:
  - title: Score and success
    columns: [pz/WebShop-v0]
    deviation: true
    training: true
    subsets: [{heading: Score, metric: score_norm}]
defaults: {max_invalid_streak: 1000, max_repeats: 1000, max_tokens: 100000000}
rows:
  # `templated` is the untrained model, and step 0 of the curves.
  - algorithms: [grpo, gigpo, templated]
    models: [Qwen/Qwen2.5-1.5B-Instruct]
    environments: [pz/WebShop-v0]
    column_label: Success
    env_kwargs: {source: products_1000, goals: synthetic, observation_mode: text}
    episodes: 500
    max_turns: 15
    agent_kwargs: {temperature: 0.4, max_new_tokens: 512}
    train:
      preset: none
      steps: 150
      groups_per_step: 16
      group_size: 8
      max_new_tokens: 512
      reward_function: pz_bench.protocol.win_rewards:ten_for_a_win
      malformed_penalty: 0.1
      advantages_over: turns
      anchor_states: observations
      max_invalid_streak: 1000
      max_repeats: 1000
      learning_rate: 1.0e-6
      turns_per_update: 64
      options: {beta: 0.01, entropy_coef: 0.001, dual_clip: 3.0}
      eval_episodes: 128
      eval_every: 5
      eval_temperature: 0.4
    protocol:
      name: verl-agent
      training: true
      list_commands: true
      prompt:
        sources:
          original:
            url: https://raw.githubusercontent.com/langfengQ/verl-agent/2716b30b930f4fbddb01798ffcd20e707287680a/agent_system/environments/prompts/webshop.py
            sha256: c7411b8a8fe1f8d587a5585a57ce3ae85ab87bbd7a021f2e39c03f97e214b738
            licence: Apache-2.0
            optional: true
        conversation: false
        drop_thoughts: false
        # The first tagged action, or else the reply's last 20 characters.
        command: '{{ reply | lower | findall("(?s)<action>(.*?)</action>") | first | default(reply[-20:] | lower) }}'
        # A thought and an action in their tags, and no Chinese.
        well_formed: >-
          {{ "<think>" in reply and "</think>" in reply and "<action>" in reply | lower
          and "</action>" in reply | lower and not reply | findall("[\u4e00-\u9fff]") }}
        quote: "<think></think><action>{{ command }}</action>"
        # A page is shown from after its instruction. A prompt of over 13,000 characters has no history.
        user: |-
          {% set task = opening.partition("Instruction: [SEP] ")[2].partition(" [SEP] ")[0] -%}
          {% macro show(page) %}{% set rest = page.partition(" [SEP] " ~ task ~ " [SEP] ")[2] -%}
          {{ "'" ~ rest.replace(" [SEP] ", "' [SEP] '") ~ "'" if rest else page }}
          {%- endmacro -%}
          {% set actions = ["search[<your query>]", "click[search]"] if extra.has_search_bar else commands -%}
          {% set listed = "'" ~ actions | join("',\n'") ~ "'," -%}
          {% set recent %}{% for past in history[-2:] -%}
          [Observation {{ past.number }}: '{{ show(past.observation) }}', Action {{ past.number }}: '{{ past.command }}']
          {% endfor %}{% endset -%}
          {% if original -%}
          {% set values = dict(task_description=task, current_observation=show(observation), available_actions=listed) -%}
          {% set with_history = original.WEBSHOP_TEMPLATE.format(step_count=turn - 1, current_step=turn,
            history_length=history[-2:] | length, action_history=recent | trim, **values) -%}
          {{ with_history if history and with_history | length <= 13000
            else original.WEBSHOP_TEMPLATE_NO_HIS.format(**values) }}
          {%- else -%}
          Buy this in the shop: {{ task }}
          {{ recent }}Turn {{ turn }}: {{ show(observation) }}
          Commands: [{{ listed }}]
          Think between <think> and </think>. Then put one of the commands between <action> and </action>.
          {%- endif %}
adjust:
  - {algorithm: templated, label: "untrained · {model}"}
  - {algorithm: gigpo, train: {options: {scale: none}}} # the paper's "w/o std"
  - {model: "Qwen/*-1.5B*", train: {preset: "none,8x80gb-1.5b", fit_gpus: true}}
  - {model: "Qwen/*-7B*", train: {preset: "none,8x80gb-7b", fit_gpus: true}}
  # The bundled model only shows that everything runs. It knows no tags, so a bare command has the form.
  - model: mini-shop
    seeds: [0, 1]
    episodes: 8
    max_turns: 8 # more than an expert's prefix takes
    agent_kwargs: {max_new_tokens: 16}
    protocol: {prompt: {well_formed: "{{ reply.startswith(('search[', 'click[')) and reply.rstrip().endswith(']') }}"}}
    train: {steps: 2, groups_per_step: 2, group_size: 4, max_new_tokens: 16, eval_episodes: 4,
            eval_every: 1}
