# The one list of results. `python tools/results.py` writes it into the READMEs, docs/results.md and
# leaderboards/README.md. Write no measured figure here: all are read from leaderboards/SUITE.json.

# The tables that the READMEs and the front page show: the first one of each suite.
#   names: what to call rows, by their labels.
tables:
  - suite: grid
    title: Seven methods in six environments
    names:
      unizero: UniZero
      priorzero: PriorZero
      priorzero-ppo: PriorZero with PPO
      grpo: GRPO
      opmd: OPMD
      raft: RAFT
      r3l: R3L
      zeroshot: initial model
      prior alone: PriorZero's prior alone
      grpo-shuffled: GRPO on shuffled rewards
    note: >-
      The models have about a million weights, and a cell takes about a CPU-minute. Each
      environment is [reduced](leaderboards/grid.md), and most initial models imitated an expert or a
      weak teacher there. Zork I has 2,500 turns, and only its searching rows have directed
      exploration. UniZero needs admissible commands, which Countdown and Math lack.
      `pz-bench run --matrix grid` measures the table; `--model` puts your model in it.
    zh:
      title: 七种方法，六个环境
      note: >-
        模型约有一百万个参数，每格约需一分钟 CPU 时间。各环境均[经过缩减](leaderboards/grid.md)，多数初始模型在其中模仿过专家或较弱的教师。Zork I 训练 2,500 回合，且只有搜索方法带定向探索。UniZero
        需要可用命令列表，而 Countdown 和 Math 没有。`pz-bench run --matrix grid` 测量此表；用 `--model` 可换成你的模型。
  - suite: priorzero
    title: Seven text adventures
    names:
      priorzero adventure: PriorZero, 10,000 steps
      go-explore adventure: Go-Explore, 10,000 steps
      priorzero adventure, 1,000 steps: PriorZero, 1,000 steps
      go-explore adventure, 1,000 steps: Go-Explore, 1,000 steps
      go-explore: Go-Explore without the preset, 10,000 steps
    note: >-
      Each method is scored in the game that it trained in, with the same game seed. The preset
      `adventure` gives it admissible commands and 400 turns, and stops at training's best score.
      It was [tuned on](docs/results.md#what-was-tuned-on) Zork I and Pentari, and builds on methods
      tuned on Detective. Zork I is release 88; pz downloads release
      119. The published scores are mostly second-hand, and have
      [other protocols](docs/results.md#beside-published-figures). Most papers allow about 100 turns.
      At turn 100, PriorZero has 91 points in Zork I and 56 in Ludicorp.
    zh:
      title: 七个文字冒险游戏
      note: >-
        各方法在其训练的游戏中、用同一游戏种子评分。预设 `adventure` 提供可用命令列表和 400 回合，并在达到训练最高分时停止。它在 Zork I 和 Pentari
        上[调过参](docs/results.md#what-was-tuned-on)，其基础方法还在 Detective 上调过参。Zork I 为第 88 版；pz
        下载的是第 119 版。已发表的成绩大多转引自他处，并使用[其他评测协议](docs/results.md#beside-published-figures)。多数论文只允许约 100
        回合；在第 100 回合，PriorZero 于 Zork I 得 91 分，于 Ludicorp 得 56 分。

# The questions, in the order of the page. Each has one row of its suite in one column.
#   controls: further rows that could explain the score, with their names. The strongest is shown,
#     of these, the table's own controls, random play and the untrained model.
#   not_controls: the table's controls that explain nothing, such as a teacher.
#   won: show the success rate, where the score has partial credit.
#   Without `row`, the question is about the whole table, and has no figure.
questions:
  - suite: grid
    question: Which method learns what?
    game: Six environments
    answer: Tree search with directed exploration learns Zork I. RL on the language model learns four others, but beats no hand rule.
  - suite: priorzero
    question: Does PriorZero learn a text adventure?
    game: Zork I
    row: priorzero adventure
    column: Zork1
    controls: {go-explore adventure: Go-Explore}
    answer: Yes, by exploration. Go-Explore does as well without a network.
  - suite: priorzero
    question: Does PriorZero's small prior help?
    game: Zork I, preset `exploring`
    row: priorzero exploring
    column: Zork1
    controls: {unizero exploring: no prior}
    answer: Not measurably.
  - suite: priorzero
    question: Does PriorZero's search help?
    game: Zork I, preset `exploring`
    row: priorzero exploring
    column: Zork1
    controls: {its policy head alone: its policy head}
    answer: Not measurably.
  - suite: priorzero
    question: Does PriorZero learn without directed exploration?
    game: Detective
    row: priorzero
    column: Detective
    controls: {unizero: UniZero, mini-prior alone: its prior alone}
    answer: Yes, in this easy game. UniZero does as well without a prior.
  - suite: study
    question: Does GRPO on a small model beat imitation?
    game: ALFWorld's unseen games
    row: grpo
    column: ALFWorld unseen
    controls: {dagger: imitation (DAgger)}
    answer: No. It beats shuffled rewards, and ties with eight other RL algorithms.
  - suite: study
    question: Does GRPO learn arithmetic puzzles?
    game: Countdown
    row: grpo
    column: Countdown (3 numbers)
    answer: It learns to try more often. A blind search does better.
  - suite: pretrained
    question: Does GRPO train SmolLM2-135M in 120 episodes?
    game: BabyAI
    row: grpo
    column: BabyAI
    controls: {"lookahead, no prior": lookahead without a language model}
    not_controls: [teacher]
    answer: It beats the initial model, but not a method that has no language model.
  - suite: reflection
    question: Does R3L's reflection help when wins are rare?
    game: Vault with six keys, a game built for it
    row: r3l
    column: 6 keys, correction
    controls: {grpo with partial rewards: GRPO with partial rewards}
    answer: It beats learning from wins alone. Partial rewards do about as well.
  - suite: any-game
    question: Does the planner learn a puzzle from scratch?
    game: Sokoban in new rooms
    row: planner
    column: Sokoban 6×6, new rooms
    controls: {breadth-first search: breadth-first search in its model}
    answer: Yes, through its world model. A plain search in that model does as well.
  - suite: public-games
    question: Does the planner's search help against an opponent?
    game: Connect Four 6 × 5
    row: planner
    column: ConnectFour
    controls: {planner without search: no search}
    answer: Not clearly.
  - suite: public-games
    question: Does the planner learn TextWorldExpress?
    game: MapReader
    row: planner
    column: TWX-MapReader
    won: true
    answer: Most games. It rarely wins Arithmetic, Sorting and Cooking.
  - suite: untuned-games
    question: Does the planner learn games that it was not tuned on?
    game: TextArena's Secretary
    row: planner
    column: Secretary
    answer: Two of four. It stays near random play in the others.
  - suite: priors
    question: Does a pretrained model give the planner a better prior?
    game: TextWorld Commonsense
    row: pretrained prior
    column: TWC, one object
    controls: {random weights: a prior on random weights}
    answer: Hardly. A learned prior helps, with or without pretraining.
  - suite: new-tasks
    question: Does the lookahead's search help on new tasks?
    game: ALFWorld's unseen games
    row: lookahead
    column: ALFWorld unseen
    controls: {"lookahead, no search": no search}
    not_controls: ["lookahead, while a copy of its prior is tuned"]
    answer: Not clearly. In WebShop it adds partial credit.

# The tables' words in README.zh.md.
zh:
  Method: 方法
  points of: 得分，满分
  "% of max": 占满分的 %
  "% won": "% 获胜"
  "% solved": "% 解出"
  seen in training: 训练中见过
  not run: 未运行
  no update: 无更新
  control: 对照
  reference: 参照
  highest published: 已发表的最高分
  published: 已发表
  best of a run: 单次运行的最好成绩
  steps: 步
  random: 随机策略
  (in the prior's training data): （先验学过此游戏）
  "'s prior alone": " 仅用先验"
  without the preset: 不用该预设
  with PPO: 加 PPO
  initial model: 初始模型
  on shuffled rewards: 用打乱的奖励
  hand rule: 手写规则
  Brackets are 95 % intervals.: 方括号内为 95 % 置信区间。
