# The one list of results. `python tools/results.py` writes it into the READMEs and the manual.
# Write no measured figure here: all are read from leaderboards/SUITE.json.

# The pages in leaderboards/, whose README shows the first. All others are studies.
main: [grid, models, from-rewards, priorzero]

# The READMEs' results, in their order there.
#   text: by language. It may have {table}, and figures such as {ROW @ COLUMN}.
#   columns: the suite's headings, with those to show.
#   rows: the suite's labels, with their names by language.
summaries:
  - suite: grid
    columns:
      Zork I (Zork1 r119): Zork I, release 119<br><sub>points of 350</sub>
      ALFWorld: ALFWorld seen<br><sub>% won</sub>
      WebShop-1000: WebShop-1000<br><sub>% score</sub>
      ScienceWorld: ScienceWorld, 1 task of 30<br><sub>% score</sub>
      Countdown: Countdown, 3 numbers ≤20<br><sub>% solved</sub>
      Math: Easy generated math<br><sub>% solved</sub>
    rows:
      unizero: {en: UniZero}
      priorzero: {en: PriorZero}
      grpo: {en: GRPO}
      opmd: {en: OPMD}
      raft: {en: RAFT}
      r3l: {en: R3L}
      zeroshot: {en: "*Initial model*", zh: "*初始模型*"}
      hand rule: {en: "*Hand rule*", zh: "*手写规则*"}
      random: {en: "*Random*", zh: "*随机策略*"}
    text:
      en: |
        {table}

        [`--matrix grid`](leaderboards/grid.md): means of three seeds. Except in Zork, models of 1 M weights first imitated a teacher, a weak one in the last three games.
        UniZero starts from scratch. ALFWorld's hand rule steers the initial model.
        pz adds learned heads and a loop penalty to PriorZero. They earn most of its gain, and MCTS nothing measurable.
        Zork is scored in its training game, where directed exploration, which RL lacks, earns the points.
        The first four games list their commands. In the others, PriorZero samples nine replies, and RL gets 24 times the episodes. In math and Zork, R3L never retries.
      zh: |
        {table}

        [`--matrix grid`](leaderboards/grid.md)：三个随机种子的均值；初始模型约有一百万个参数，除 Zork 外均先模仿过教师，后三个游戏的教师较弱；UniZero 从零开始。ALFWorld 的手写规则作用于初始模型。PriorZero 的提升主要来自 pz 添加的预测头和循环惩罚，MCTS 没有可测的贡献。Zork 在训练所用的同一个游戏中评分，分数来自定向探索，而 RL 没有这种探索。前四个游戏列出可用命令；在其余两个中，PriorZero 采样九个回答，RL 的训练局数是它的 24 倍。在数学题和 Zork 中，R3L 从不重试。
  - suite: from-rewards
    text:
      en: |
        **Warm start.** This linear policy is pz's addition to PriorZero. Designed on ALFWorld, it learns [from rewards](leaderboards/from-rewards.md) to win {warm start alone @ ALFWorld unseen} % of its unseen games, with
        templated goals, listed commands and 50 turns. With human goals it wins {warm start alone @ ALFWorld, human goals} %.

        **Pretrained model.** Taught by a linear policy [with hindsight labels](docs/guides/priorzero.md#teach-a-model-without-demonstrations), SmolLM2-135M wins {SmolLM2 taught @ ALFWorld unseen} % with templated goals and no list; untaught, {SmolLM2 untaught @ ALFWorld unseen} %.

        **Search.** Planning in pz's text world model wins {priorzero @ Sokoban 6×6} % of new one-box 6×6 rooms in Sokoban, where it was tuned. The same run
        wins {blind, 256 @ Sokoban 6×6} % with a longer blind search, and {no search @ Sokoban 6×6} % with none. UniZero's latent model wins {latent model @ Sokoban 6×6} %.
      zh: |
        **热启动。** 这个线性策略是 pz 为 PriorZero 添加的，在 ALFWorld 上设计，[只靠奖励](leaderboards/from-rewards.md)就能赢下其未见游戏的 {warm start alone @ ALFWorld unseen} %；条件是模板生成的目标、列出的命令和 50 个回合。换成人写的目标后，胜率为 {warm start alone @ ALFWorld, human goals} %。

        **预训练模型。** 由线性策略[用事后重标注（hindsight）教学](docs/guides/priorzero.md#teach-a-model-without-demonstrations)后，SmolLM2-135M 在模板目标下不看命令列表的胜率为 {SmolLM2 taught @ ALFWorld unseen} %；教学前为 {SmolLM2 untaught @ ALFWorld unseen} %。

        **搜索。** 在 pz 的文本世界模型中做规划，能赢下 Sokoban 6×6 单箱新房间的 {priorzero @ Sokoban 6×6} %；它曾在该游戏上调参。同一次训练改用更长的盲目搜索为 {blind, 256 @ Sokoban 6×6} %，不搜索为 {no search @ Sokoban 6×6} %。UniZero 的隐空间模型为 {latent model @ Sokoban 6×6} %。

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
    not_controls: [no search, "SmolLM2's teacher", "SmolLM2's run"]
    answer: Yes. Its warm start earns the whole score.
  - suite: from-rewards
    question: Can PriorZero teach SmolLM2-135M without demonstrations?
    game: ALFWorld's unseen games
    row: SmolLM2 taught
    column: ALFWorld unseen
    not_controls: [no search, warm start alone, "SmolLM2's run"]
    answer: Yes, in about half a CPU-hour. It writes its own commands, and won no game before. It stays far below its teacher.
  - suite: models
    question: Does PriorZero keep what SmolLM2-135M knows?
    game: Crates, with new words
    row: priorzero · 135M
    column: Crates
    not_controls: [taught model · 135M, taught model · 360M, teacher · 360M]
    answer: Yes. The run chooses its taught model as its agent. The game was written for pz.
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
    answer: Yes, by its heads and its loop penalty. MCTS and the teaching add nothing measurable to them here.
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
