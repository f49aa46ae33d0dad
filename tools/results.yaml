# The one list of results. `python tools/results.py` writes it into the READMEs and the manual.
# Write no measured figure here: all are read from leaderboards/SUITE.json.

# The pages in leaderboards/, whose README shows the first. All others are studies.
main: [grid, models, from-rewards, priorzero, routes]

# Results in prose, in their order on their page.
#   page: a page of the manual, where it follows the questions; by default both READMEs.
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

        Scores are means of three seeds, from [`--matrix grid`](leaderboards/grid.md). The initial models have about a million weights.
        Except in Zork I, they first imitated a scripted player of the game, a weak one in the last three columns. UniZero has no language model.
        A hand rule is a short script; in ALFWorld it steers the initial model.

        - Most of PriorZero's gain comes from two additions of pz: a learned advantage estimate, and a penalty on repeated commands. MCTS adds nothing measurable.
        - Zork I is trained and scored in the same game, so the agents learn a route. [Returning to reached states](docs/algorithms/language-models.md#one-fixed-game), as in Go-Explore, finds it.
        - In Countdown and math, PriorZero picks among nine replies. The RL methods train on 24 times as many episodes.
        - Overall, the four RL methods tie. R3L's retries add nothing measurable with such small models.
      zh: |
        {table}

        分数是三个随机种子的均值，来自 [`--matrix grid`](leaderboards/grid.md)。初始模型约有一百万个参数，除 Zork I 外都先模仿过该游戏的脚本玩家，后三列的脚本玩家较弱。UniZero 没有语言模型。手写规则是简短的脚本；在 ALFWorld 中它作用于初始模型。

        - PriorZero 的提升主要来自 pz 添加的两项：学到的优势估计，以及对重复命令的惩罚。MCTS 没有可测的贡献。
        - Zork I 在同一个游戏中训练和评分，所以智能体学到的是一条路线。这条路线靠像 Go-Explore 那样[回到已到达的状态](docs/algorithms/language-models.md#one-fixed-game)找到。
        - 在 Countdown 和数学题中，PriorZero 从九个回答中挑选。RL 方法的训练局数是它的 24 倍。
        - 总体上四种 RL 方法不分上下。对这么小的模型，R3L 的重试没有可测的贡献。
  - suite: from-rewards
    text:
      en: |
        [More results](docs/results.md#learning-from-rewards-alone), without any imitation of an expert:

        - In ALFWorld's unseen rooms, a linear policy that learns from rewards wins {warm start alone @ ALFWorld unseen} %. PriorZero takes it as its prior in a new game.
        - In the same rooms, SmolLM2-135M wins {SmolLM2 taught @ ALFWorld unseen} % after distillation from such a policy, and {SmolLM2 untaught @ ALFWorld unseen} % before.
        - In Sokoban with one box, PriorZero wins {priorzero @ Sokoban 6×6} % by searching in its learned world model. A longer blind search in it wins {blind, 256 @ Sokoban 6×6} %, and no search {no search @ Sokoban 6×6} %.
      zh: |
        [更多结果](docs/results.md#learning-from-rewards-alone)，均不模仿任何专家：

        - 在 ALFWorld 未见过的房间里，只从奖励学习的线性策略胜率为 {warm start alone @ ALFWorld unseen} %。在新游戏中，PriorZero 以它为先验。
        - 在同样的房间里，SmolLM2-135M 从这种策略蒸馏后胜率为 {SmolLM2 taught @ ALFWorld unseen} %，蒸馏前为 {SmolLM2 untaught @ ALFWorld unseen} %。
        - 在单箱 Sokoban 中，PriorZero 在学到的世界模型中搜索时胜率为 {priorzero @ Sokoban 6×6} %；在其中做更长的盲目搜索为 {blind, 256 @ Sokoban 6×6} %，不搜索时为 {no search @ Sokoban 6×6} %。
  - suite: from-rewards
    page: docs/results.md
    text:
      en: |
        **[The warm start](docs/algorithms/warm-start.md)** is pz's addition to PriorZero. Designed on ALFWorld, it learns [from rewards](leaderboards/from-rewards.md) to win {warm start alone @ ALFWorld unseen} % of its unseen games, with
        templated goals, listed commands and 50 turns. With human goals it wins {warm start alone @ ALFWorld, human goals} %.

        **A pretrained model.** Taught by a linear policy [with hindsight labels](docs/algorithms/warm-start.md#lessons), SmolLM2-135M wins {SmolLM2 taught @ ALFWorld unseen} % with templated goals and no list; untaught, {SmolLM2 untaught @ ALFWorld unseen} %.

        **Search.** Planning in pz's text world model wins {priorzero @ Sokoban 6×6} % of new one-box 6×6 rooms in Sokoban, where it was tuned. The same run
        wins {blind, 256 @ Sokoban 6×6} % with a longer blind search, and {no search @ Sokoban 6×6} % with none. UniZero's latent model wins {latent model @ Sokoban 6×6} %.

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
  - suite: models
    question: Does GRPO use what SmolLM2-135M knows?
    game: Crates, with new words
    row: grpo · 135M
    column: Crates
    not_controls: [taught model · 135M, taught model · 360M, teacher · 360M]
    answer: Yes, about as well as PriorZero. It needs settings that keep it exploring.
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
    answer: PriorZero learns five games with new tasks, and RL four, but neither clearly beats a hand rule, where there is one. In Zork I, all methods learn a route by returning to reached states.
  - suite: grid
    question: Does PriorZero improve on its language model?
    game: ALFWorld
    row: priorzero
    column: ALFWorld
    answer: Yes, by its heads and its loop penalty. MCTS and the teaching add nothing measurable to them here.
  - suite: routes
    question: Does GRPO learn a text adventure?
    game: Zork I
    row: grpo
    column: Zork I (Zork1 r119)
    answer: Yes, one route, by returns to reached states and replay. So do OPMD, RAFT and R3L.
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
  - suite: backends
    page: benchmarks/README.md
    question: Do pz's learner and `backend=trl` learn alike?
    game: Math and ALFWorld
    answer: Yes. No method's two rows are clearly apart.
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
