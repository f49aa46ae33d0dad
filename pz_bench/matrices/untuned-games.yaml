# The frozen planner, run once on four games that it had never played. It needs the extra textarena.
# Do not tune the planner on them. The lake is the game of its last change.
name: untuned-games
title: The planner on games that it was not tuned on
question: Does the planner learn public games that it was not tuned on?
answer: >-
  It learns two of four: it wins {planner won @ Secretary} % of Secretary (random play: {random won
  @ Secretary} %), and solves PegJump, a single puzzle. It stays near random play in Bandit
  ({planner @ Bandit} against {random @ Bandit} %) and in ThreeCardMonte ({planner @
  ThreeCardMonte} against {random @ ThreeCardMonte} %). In FrozenLake, which it was tuned on, it wins
  {planner won @ FrozenLake} %, and {planner with partial credit won @ FrozenLake} % if it keeps
  the credit for a defeat.
tables:
  - title: Games that were new to it
    columns: [Secretary, PegJump, Bandit, ThreeCardMonte]
    note: >-
      The games were chosen before any run, for their few commands and quick episodes. Training has
      512 episodes. In PegJump pz lists the legal jumps, and the planner replays the best route of
      its training. The table public-games has the games that it was tuned on.
  - title: A game that pays for an early defeat
    columns: [FrozenLake]
    note: >-
      TextArena's lake with random corners and its own rewards. The planner's switch to outcome
      rewards was designed on it. Training has 960 episodes, and had half of the scored maps.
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
