# The planner on games that others wrote. It needs the extras twx (with Java), textarena and jericho.
# Only the number of steps and the turn limit differ between games. Most have fewer steps than the
# default 30, so that no cell takes more than two CPU-minutes.
name: public-games
title: The planner on public games
question: Does the planner learn games that others wrote, and where does its search help?
answer: >-
  It is clearly ahead of random play in 12 of these 15 games, each tested by itself. It was tuned
  on all of them; the table untuned-games has four others. It does
  not learn 2048, and its gains in GuessTheNumber and Sorting are not clear. It searches in five.
  That adds {planner > planner without search @ FrozenLake} points on new FrozenLake maps, and
  {planner > planner without search @ Hanoi} in Hanoi, where it replays the best route of its
  training. In tic-tac-toe, Connect Four and Detective the gain of the search is not clear. It does
  not search TextWorldExpress. In Arithmetic and Cooking its score is mostly partial credit.
tables:
  - title: Games that it searches
    columns: [pz/Hanoi-v0, pz/FrozenLake-v0, pz/TicTacToe-v0, "Connect*", pz/Detective-v0]
    note: >-
      Training has 256 episodes; in tic-tac-toe 512, in Connect Four 384, and in Detective 192. Hanoi
      and Detective are one task each: the planner searches the graph of its own episodes, and
      replays the best route. Without search, half of the seeds lose Hanoi within two turns.
      Tic-tac-toe is against random play. Connect Four has 6 × 5 cells, and
      an opponent who wins or blocks.
  - title: TextWorldExpress
    columns: [pz/TWX-*]
    note: >-
      Training has 512 episodes, without demonstrations. Arithmetic has the default 960. That was
      chosen after its test score with 512, which was 29 % and varied more between seeds. Three
      of its five seeds win no more often than random play. An episode
      has at most 20 turns; in Coin and Cooking 30. Cooking has one room and two ingredients. The
      scores are of the test fold, and the planner was tuned on the dev fold. TWC1's 100 test games
      have 44 different starts.
  - title: Other puzzles
    columns: [pz/2048-v0, pz/GuessTheNumber-v0]
    note: >-
      Training has 128 episodes in 2048, which is won at the tile 64, and 512 in GuessTheNumber. In
      2048 the world model is too poor to be searched, and the planner forfeits by invalid moves.
seeds: [0, 1, 2]
defaults: {episodes: 100, max_repeats: 100, max_invalid_streak: 100}
controls: [planner without search, breadth-first search]
rows:
  - algorithms: [random]
    environments:
      - pz/Hanoi-v0
      - pz/FrozenLake-v0
      - pz/TicTacToe-v0
      - pz/ConnectFour-v0
      - pz/2048-v0
      - pz/Detective-v0
      - pz/GuessTheNumber-v0
      - pz/TWX-MapReader-v0
      - pz/TWX-TWC1-v0
      - pz/TWX-Arithmetic-v0
      - pz/TWX-Sorting-v0
      - pz/TWX-SimonSays-v0
      - pz/TWX-PeckingOrder-v0
      - pz/TWX-Coin-v0
      - pz/TWX-Cooking-v0
  - label: planner
    algorithms: [planner]
    environments:
      - pz/Hanoi-v0
      - pz/TicTacToe-v0
      - pz/Detective-v0
      - pz/ConnectFour-v0
      - pz/2048-v0
      - pz/GuessTheNumber-v0
      - pz/TWX-*
  - label: planner
    algorithms: [planner]
    environments: [pz/FrozenLake-v0]
    players:
      - label: breadth-first search
        agent_kwargs: {search: breadth-first, expansions: 1024}
  - label: planner without search
    algorithms: [planner]
    environments:
      - pz/Hanoi-v0
      - pz/FrozenLake-v0
      - pz/TicTacToe-v0
      - pz/ConnectFour-v0
      - pz/Detective-v0
    train: {search: none}
exclude:
  - {env: pz/TWX-TWC-v0}
  - {env: pz/TWX-TWC3-v0}
adjust:
  - {algorithm: planner, train: {steps: 16, save_every: 100, verdict_episodes: 0}}
  - {algorithm: planner, env: pz/ConnectFour-v0, train: {steps: 12}}
  # Where runs are cheap or differ much, there are more seeds.
  - {algorithm: planner, env: pz/Hanoi-v0, train: {steps: 8}, seeds: &ten [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]}
  - {algorithm: planner, env: pz/FrozenLake-v0, train: {steps: 8}, seeds: *ten}
  - {algorithm: planner, env: pz/Detective-v0, train: {steps: 6}, seeds: &five [0, 1, 2, 3, 4]}
  - {algorithm: planner, env: pz/2048-v0, train: {steps: 4}, seeds: *five}
  - {algorithm: planner, env: pz/TWX-Arithmetic-v0, train: {steps: 30}, seeds: *five}
  - {env: pz/Hanoi-v0, episodes: 20}
  - {env: pz/TicTacToe-v0, episodes: 200}
  - {env: pz/Detective-v0, episodes: 10, max_turns: 50}
  - {env: pz/2048-v0, max_turns: 100}
  - {env: pz/ConnectFour-v0, env_kwargs: {settings: {num_rows: 5, num_cols: 6}}}
  - {env: pz/TWX-*, max_turns: 20}
  - {env: pz/TWX-Coin-v0, max_turns: 30}
  - env: pz/TWX-Cooking-v0
    max_turns: 30
    env_kwargs:
      params: numLocations=1,numIngredients=2,numDistractorItems=5,includeDoors=0,limitInventorySize=0
