# One id of every family and every player that needs no training, in one table; the prompted players
# beside them where an episode is short. With the tiny model it shows that the machinery works: tiny
# has learned nothing of these tasks. smollm2 is a real chat model as it comes from its makers: it
# chats where a command is wanted, and solves nothing here. The matrix `laptop` trains it.
# It downloads smollm2 (270 MB). To leave that out: --models tiny
name: core
title: Every family, every player
seeds: [0, 1, 2]
defaults: {episodes: 8}
rows:
  - environments:
      - pz/Countdown-v0
      - pz/ALFWorld-v0
      - pz/WebShop-v0
      - pz/ScienceWorld-v0
      - pz/TextWorldCoin-v0
      - pz/Sokoban-v0
      - pz/Points24-v0
      - pz/Math-v0
      - pz/Detective-v0
    algorithms: [random, expert, zeroshot]
    models: [tiny, smollm2]
  - environments: [pz/Countdown-v0, pz/Sokoban-v0, pz/Points24-v0, pz/Math-v0]
    algorithms: [few-shot, react, best-of-n, self-consistency]
    models: [tiny]
  - environments: [pz/Countdown-v0, pz/Sokoban-v0, pz/Points24-v0, pz/Math-v0]
    env_kwargs: {attempts: 3}
    algorithms: [reflexion]
    models: [tiny]
adjust:
  - {env: pz/WebShop-v0, env_kwargs: {source: builtin}}
  - {algorithm: zeroshot, max_turns: 20, agent_kwargs: {max_new_tokens: 24}}
  - {algorithm: few-shot, max_turns: 5, agent_kwargs: {max_new_tokens: 24}}
  - {algorithm: react, max_turns: 5, agent_kwargs: {max_new_tokens: 48}}
  - {algorithm: reflexion, max_turns: 5, agent_kwargs: {max_new_tokens: 24}}
  - {algorithm: best-of-n, max_turns: 5, agent_kwargs: {max_new_tokens: 24}}
  - {algorithm: self-consistency, max_turns: 5, agent_kwargs: {max_new_tokens: 24}}
  - {env: "pz/[DST]*", episodes: 4}
  - {env: pz/Countdown-v0, env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}}
