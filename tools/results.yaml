# The one list of results. `python tools/results.py` writes it into the READMEs, docs/results.md and
# leaderboards/README.md. Write no measured figure here: all are read from leaderboards/SUITE.json.

# The READMEs' results, by language. In a text, {SUITE: ROW @ COLUMN} is a rounded score.
#   columns: the suite's headings, with those to show.
#   rows: each shows the first of its `labels` that has a score in the column.
summary:
  suite: grid
  columns:
    ALFWorld: ALFWorld
    WebShop-1000: WebShop-1000
    ScienceWorld: ScienceWorld
    Countdown: Countdown
    Math: Math
    Zork I (Zork1 r119): Zork I r119
  rows:
    - {labels: [priorzero], en: PriorZero}
    - {labels: ["grpo, 320 episodes", grpo], en: "GRPO, same budget", zh: GRPO，相同预算}
    - {labels: [grpo], en: "GRPO, up to 24 × that", zh: GRPO，至多 24 倍预算}
    - {labels: [r3l], en: "R3L, likewise", zh: R3L，同上}
    - {labels: [unizero], en: UniZero}
    - {labels: [zeroshot], en: "*Initial model*", zh: "*初始模型*"}
    - {labels: [prior alone], en: "*PriorZero's prior alone*", zh: "*仅用 PriorZero 的先验*"}
    - {labels: [grpo-shuffled], en: "*GRPO, shuffled rewards*", zh: "*GRPO，打乱的奖励*"}
    - {labels: [hand rule, go-explore], en: "*Hand rule; Go-Explore*", zh: "*手写规则；Go-Explore*"}
  text:
    en: |
      Means of three seeds, with models of about a million weights in reduced games. Scores are percent on held-out tasks, but points of 350 in
      Zork, which is also trained on. Controls are in italics. [The full table](leaderboards/grid.md) has intervals, budgets and more methods.

      {table}

      - **On new tasks, PriorZero beats its prior.** Its heads earn most of that, and its tree adds nothing measurable.
      - With the same budget of episodes it ties with GRPO there, except in Countdown, where it picks among nine replies.
      - No method clearly beats a hand rule, or WebShop's initial model.
      - In Zork, directed exploration earns the points: Go-Explore has no network.
    zh: |
      三个随机种子的均值；模型约有一百万个参数，游戏均经过缩减。分数是留出任务上的百分比；Zork 是得分（满分 350），且训练用的是同一个游戏。斜体为对照。[完整表格](leaderboards/grid.md)含置信区间、训练预算和更多方法。

      {table}

      - **在新任务上，PriorZero 优于它的先验。** 增益主要来自价值头和优势头，树搜索没有可测出的贡献。
      - 训练局数相同时，它在这些任务上与 GRPO 持平；Countdown 除外，它在那里从九个回答中挑选。
      - 没有方法明显优于手写规则，或优于 WebShop 的初始模型。
      - Zork 的分数来自定向探索：Go-Explore 没有神经网络。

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
    answer: PriorZero and RL learn four games with new tasks, but clearly beat no hand rule. Directed exploration learns Zork I.
  - suite: grid
    question: Does PriorZero improve on its language model?
    game: ALFWorld
    row: priorzero
    column: ALFWorld
    answer: Yes, by its heads. The tree and the teaching add nothing measurable to them here.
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
