# The one list of results. `python tools/results.py` writes it into the READMEs and the manual.
# Write no measured figure here: all are read from leaderboards/SUITE.json.

# The pages in leaderboards/, whose README shows the first. All others are studies.
main: [grid, models, from-rewards, priorzero]

# The READMEs' results, in their order there.
#   text: by language. It may have {table}, and figures such as {ROW @ COLUMN}.
#   columns: the suite's headings, with those to show. won: those that show the success rate.
#   rows: each shows the first of its `labels` that has a score in the column.
summaries:
  - suite: from-rewards
    text:
      en: |
        **From rewards alone, in minutes on one CPU core, pz's PriorZero learns to win {priorzero @ ALFWorld unseen} % of ALFWorld's unseen games.** Its warm start, a linear
        policy, earns that; untrained it wins {word-overlap rule @ ALFWorld unseen} %. In small Sokoban rooms the search earns the score: {priorzero @ Sokoban 6×6} % with it, and {no search @ Sokoban 6×6} % without.
      zh: |
        **只靠奖励，用一个 CPU 核训练几分钟，pz 的 PriorZero 就能赢下 ALFWorld 未见游戏的 {priorzero @ ALFWorld unseen} %。** 这来自它的热启动，即一个线性策略；该策略未经训练时胜率为 {word-overlap rule @ ALFWorld unseen} %。在小型 Sokoban 中，分数来自搜索：有搜索时为 {priorzero @ Sokoban 6×6} %，没有时为 {no search @ Sokoban 6×6} %。
  - suite: grid
    columns:
      ALFWorld: ALFWorld seen
      WebShop-1000: WebShop-1000
      ScienceWorld: ScienceWorld, one task
      Countdown: Countdown
      Math: Math
      Zork I (Zork1 r119): Zork I
    won: [WebShop-1000]
    rows:
      - {labels: [priorzero], en: PriorZero}
      - {labels: [priorzero-ppo], en: PriorZero-PPO}
      - {labels: [unizero], en: UniZero}
      - {labels: [grpo], en: GRPO}
      - {labels: [opmd], en: OPMD}
      - {labels: [raft], en: RAFT}
      - {labels: [r3l], en: R3L}
      - {labels: [prior alone], en: "*Prior alone*", zh: "*仅用先验*"}
      - {labels: ["frozen prior, no tree"], en: "*Frozen prior, no tree*", zh: "*冻结先验，无搜索树*"}
      - labels: [hand rule, go-explore]
        en: "*Hand rule (Zork: Go-Explore)*"
        zh: "*手写规则（Zork：Go-Explore）*"
    text:
      en: |
        {table}

        Means of three seeds, with controls in italics: percent of held-out tasks won, ScienceWorld's score (random play: {random @ ScienceWorld}), and points of 350 in the Zork trained on.
        UniZero starts from scratch; the language models (1 M weights) imitated a teacher, except in Zork. Here MCTS adds nothing, and no method clearly beats the last row.
        [Budgets differ](leaderboards/grid.md): in Countdown and Math, PriorZero samples nine replies, and RL gets 24 times the episodes.
      zh: |
        {table}

        三个随机种子的均值，斜体为对照：留出任务的胜率、ScienceWorld 的得分（随机策略为 {random @ ScienceWorld}），以及训练所用 Zork 中的分数（满分 350）。UniZero 从零开始；语言模型约有一百万个参数，除 Zork 外，均先模仿过教师。在此表中 MCTS 没有贡献，也没有方法明显优于最后一行。[各行预算不同](leaderboards/grid.md)：在 Countdown 和 Math 中，PriorZero 采样九个回答，RL 的训练局数是它的 24 倍。
  - suite: from-rewards
    columns:
      ALFWorld unseen: ALFWorld unseen
      WebShop-1000: WebShop-1000
      WebShop-1000, new products: WebShop, new products
      ScienceWorld: ScienceWorld
      Sokoban 6×6: Sokoban
      BabyAI: BabyAI
    rows:
      - {labels: [priorzero], en: PriorZero}
      - {labels: [warm start alone], en: "*Warm start alone*", zh: "*仅用热启动*"}
      - {labels: ["WebShop's rule", word-overlap rule], en: "*Untrained (WebShop: its rule)*",
         zh: "*未训练（WebShop：自带规则）*"}
    text:
      en: |
        {table}

        [`--matrix from-rewards`](leaderboards/from-rewards.md) has the same units, more turns, and all 30 ScienceWorld tasks. These rows choose among listed commands.
        The warm start was designed on ALFWorld and WebShop. Only Sokoban is searched (best-first), in pz's world model of text, tuned there; the paper's latent model wins {latent model @ Sokoban 6×6} %.
      zh: |
        {table}

        [`--matrix from-rewards`](leaderboards/from-rewards.md) 的单位同上，回合更多，并含 ScienceWorld 的全部 30 个任务。这些行只在列出的命令中选择。热启动是在 ALFWorld 和 WebShop 上设计的。只有 Sokoban 使用搜索（最佳优先），所用的是 pz 的文本世界模型，它曾在该游戏上调参；论文的隐空间模型胜率为 {latent model @ Sokoban 6×6} %。

# The questions, in the order of the page. Each has one row of its suite in one column.
#   controls: further rows that could explain the score, with their names. The strongest is shown,
#     of these, the table's own controls, random play and the initial model.
#   not_controls: the table's controls that explain nothing, such as a teacher.
#   page: the page that shows it; by default docs/results.md.
#   won: show the success rate, where the score has partial credit.
#   Without `row`, the question is about the whole table, and has no figure.
questions:
  - suite: from-rewards
    question: Does PriorZero learn without demonstrations?
    game: ALFWorld's unseen games
    row: priorzero
    column: ALFWorld unseen
    not_controls: [no search, "SmolLM2's teacher"]
    answer: Yes. Its warm start earns the whole score.
  - suite: from-rewards
    question: Can PriorZero teach SmolLM2-135M without demonstrations?
    game: ALFWorld's unseen games
    row: SmolLM2 taught
    column: ALFWorld unseen
    not_controls: [no search, warm start alone]
    answer: Yes, in half a CPU-hour. It writes its own commands, and won no game before. It stays far below its teacher.
  - suite: from-rewards
    question: Does MCTS earn points?
    game: Sokoban in new rooms
    row: MCTS, 256
    column: Sokoban 6×6
    not_controls: ["MCTS, 4", "MCTS, 16", "MCTS, 64", "MCTS, 256"]
    answer: Yes, against no search, in the world model of text. Best-first search does as well, and blind search nearly so.
  - suite: grid
    question: Which method learns what?
    game: Six environments
    answer: PriorZero learns five games with new tasks, and RL four, but neither clearly beats a hand rule, where there is one. Directed exploration learns Zork I.
  - suite: grid
    question: Does PriorZero improve on its language model?
    game: ALFWorld
    row: priorzero
    column: ALFWorld
    answer: Yes, by its heads and its loop penalty. The tree and the teaching add nothing measurable to them here.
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
    page: benchmarks/README.md
    question: Does GRPO on a small model beat imitation?
    game: ALFWorld's unseen games
    row: grpo
    column: ALFWorld unseen
    controls: {dagger: imitation (DAgger)}
    answer: No. It beats shuffled rewards, and ties with eight other RL algorithms.
  - suite: study
    page: benchmarks/README.md
    question: Does GRPO learn arithmetic puzzles?
    game: Countdown
    row: grpo
    column: Countdown (3 numbers)
    answer: It learns to try more often. A blind search does better.
  - suite: pretrained
    page: benchmarks/README.md
    question: Does GRPO train SmolLM2-135M in 120 episodes?
    game: BabyAI
    row: grpo
    column: BabyAI
    controls: {"lookahead, no prior": lookahead without a language model}
    not_controls: [teacher]
    answer: It beats the initial model, but not a method that has no language model.
  - suite: reflection
    page: benchmarks/README.md
    question: Does R3L's reflection help when wins are rare?
    game: Vault with six keys, a game built for it
    row: r3l
    column: 6 keys, correction
    controls: {grpo with partial rewards: GRPO with partial rewards}
    answer: It beats learning from wins alone. Partial rewards do about as well.
  - suite: any-game
    page: docs/algorithms/planner.md
    question: Does the planner learn a puzzle from scratch?
    game: Sokoban in new rooms
    row: planner
    column: Sokoban 6×6, new rooms
    controls: {breadth-first search: breadth-first search in its model}
    answer: Yes, through its world model. A plain search in that model does as well.
  - suite: public-games
    page: docs/algorithms/planner.md
    question: Does the planner's search help against an opponent?
    game: Connect Four 6 × 5
    row: planner
    column: ConnectFour
    controls: {planner without search: no search}
    answer: Not clearly.
  - suite: public-games
    page: docs/algorithms/planner.md
    question: Does the planner learn TextWorldExpress?
    game: MapReader
    row: planner
    column: TWX-MapReader
    won: true
    answer: Most games. It rarely wins Arithmetic, Sorting and Cooking.
  - suite: untuned-games
    page: docs/algorithms/planner.md
    question: Does the planner learn games that it was not tuned on?
    game: TextArena's Secretary
    row: planner
    column: Secretary
    answer: Two of four. It stays near random play in the others.
  - suite: priors
    page: docs/algorithms/planner.md
    question: Does a pretrained model give the planner a better prior?
    game: TextWorld Commonsense
    row: pretrained prior
    column: TWC, one object
    controls: {random weights: a prior on random weights}
    answer: Hardly. A learned prior helps, with or without pretraining.
