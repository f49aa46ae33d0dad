# Meta-RL over three attempts at Lock. Both learners begin as a fresh model, and get 19,200
# episodes, unless they end sooner by the rule of `stop_early`.
name: attempts
title: Learning from one's own attempts
question: Does GRPO learn to use what its first attempt has shown?
answer: >-
  Yes. Within three attempts it wins {grpo with attempts @ Lock} %, which is {grpo with attempts >
  grpo in the bare game, retried @ Lock} points more than GRPO that was trained in the bare game.
controls: ["grpo in the bare game, retried"]
seeds: [3, 4, 5]
defaults: {episodes: all}
rows:
  - &lock
    label: grpo with attempts
    algorithms: [grpo]
    models: ["recipe:fresh"]
    environments: [pz/Lock-v0]
    env_kwargs: {attempts: 3}
  - <<: *lock
    label: grpo in the bare game, retried
    train: {env_kwargs: {attempts: 1}, early_stopping: null}
    # As in its training. A greedy policy would repeat its first attempt.
    agent_kwargs: {temperature: 3.0}
  - algorithms: [random]
    environments: [pz/Lock-v0]
    env_kwargs: {attempts: 3}
published:
  - system: best possible
    source: Exact, over all nine codes
    scores: {Within 1: 11.1, Within 2: 100.0, Lock: 100.0}
  - system: best without memory
    source: Exact, over all nine codes
    scores: {Within 1: 11.1, Within 2: 21.0, Lock: 29.8, "No memory, 2": 21.0, "No memory, 3": 29.8}
