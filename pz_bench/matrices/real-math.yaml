# Two pretrained models answer real math problems, without training. 0.5 to 1.5 core-hours.
#   pz-envs data get math
#   pz-bench run --matrix real-math
name: real-math
title: Pretrained models on real math
question: How much of DAPO-Math, GSM8K and MATH-500 do small pretrained models solve zero-shot?
answer: >-
  The larger model solves {zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct @ GSM8K} % of GSM8K and
  {zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct @ MATH-500} % of MATH-500, and the smaller
  {zeroshot · HuggingFaceTB/SmolLM2-360M-Instruct @ GSM8K} and
  {zeroshot · HuggingFaceTB/SmolLM2-360M-Instruct @ MATH-500} %. In DAPO-Math the smaller has
  {zeroshot · HuggingFaceTB/SmolLM2-360M-Instruct @ DAPO-Math} %, the larger
  {zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct @ DAPO-Math} %, and the most frequent answer
  {most frequent answer @ DAPO-Math} %.
seeds: [81] # decoding is greedy
controls: [most frequent answer]
published:
  - system: SmolLM2-1.7B-Instruct, zero-shot
    source: &paper >-
      MobileLLM-R1 (Zhao et al. 2025, arXiv 2509.24945), on the whole test sets. Its script samples
      up to 30,000 tokens at temperature 0.6, and has Qwen2.5-Math's grader
    scores: {GSM8K: 41.8, MATH-500: 19.2}
  - system: SmolLM2-360M-Instruct, zero-shot
    source: *paper
    scores: {GSM8K: 8.1, MATH-500: 3.4}
  - system: SmolLM2-1.7B-Instruct, 5-shot
    source: &card SmolLM2's model cards, with five examples in the prompt, scored by lighteval
    scores: {GSM8K: 48.2}
  - system: SmolLM2-360M-Instruct, 5-shot
    source: *card
    scores: {GSM8K: 7.43}
tables:
  - title: Zero-shot, with one try
    columns: [DAPO-Math, GSM8K, MATH-500]
    note: >-
      Each column is a fixed sample of its test set; DAPO-Math's is the part that pz holds out.
      Replies are greedy and end after 256 tokens, which cuts many solutions short. The control always
      gives the answer that is most frequent in the whole test set.
display_names:
  zeroshot · HuggingFaceTB/SmolLM2-360M-Instruct: SmolLM2-360M-Instruct
  zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct: SmolLM2-1.7B-Instruct
defaults: {max_turns: 1}
rows:
  - algorithms: [zeroshot]
    models: [HuggingFaceTB/SmolLM2-360M-Instruct, HuggingFaceTB/SmolLM2-1.7B-Instruct]
    environments: [pz/DAPOMath-v0, pz/GSM8K-v0, pz/MATH500-v0]
    agent_kwargs: {temperature: 0, max_new_tokens: 256}
  # These answers are right in 13 of 300, 40 of 1,319 and 19 of 500 problems.
  - &control
    label: most frequent answer
    algorithms: [zeroshot]
    models: ["scripted:<answer>1</answer>"]
    environments: [pz/DAPOMath-v0]
  - {<<: *control, models: ["scripted:<answer>5</answer>"], environments: [pz/GSM8K-v0]}
  - {<<: *control, models: ["scripted:<answer>3</answer>"], environments: [pz/MATH500-v0]}
adjust:
  - {env: pz/DAPOMath-v0, label: DAPO-Math, episodes: 64}
  - {env: pz/GSM8K-v0, label: GSM8K, episodes: 200}
  - {env: pz/MATH500-v0, label: MATH-500, episodes: 64}
