# The frozen planner, run once on four games that it had never played. It needs the extra textarena.
# Do not tune the planner on them. The lake is the game of its last change.
name: untuned-games
title: The planner on games that it was not tuned on
question: Does the planner learn public games that it was not tuned on?
seeds: [0, 1, 2]
defaults: {episodes: 200, max_turns: 25, max_repeats: 100, max_invalid_streak: 100}
controls: [planner with partial credit]
rows:
  - &games
    algorithms: [random]
    environments:
      - textarena:PegJump-v0
      - textarena:Secretary-v0
      - textarena:ThreeCardMonte-v0
      - textarena:Bandit-v0
      - textarena:FrozenLake-v0-random
  - {<<: *games, label: planner, algorithms: [planner]}
  - label: planner with partial credit
    algorithms: [planner]
    environments: [textarena:FrozenLake-v0-random]
    train: {tuning: {drop_partial_credit: false}}
adjust:
  - {algorithm: planner, train: {steps: 16, save_every: 100, verdict_episodes: 0}}
  - {algorithm: planner, env: "*FrozenLake*", train: {steps: 30}}
  - {env: "*FrozenLake*", column_label: FrozenLake, max_turns: 20}
  - {env: "*PegJump*", column_label: PegJump, episodes: 20}
  - {env: "*Secretary*", column_label: Secretary}
  - {env: "*ThreeCardMonte*", column_label: ThreeCardMonte}
  - {env: "*Bandit*", column_label: Bandit}
