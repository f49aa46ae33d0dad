# The one list of results. `python tools/results.py` writes it into the READMEs and the manual.
# Write no measured figure here: all are read from leaderboards/SUITE.json.

# The pages in leaderboards/, whose README shows the first. All others are studies.
main: [grid, models, from-rewards, priorzero, routes, real-math]

# The marks under a score, by language.
words:
  en: {+ returns: + saved states}
  zh: {no search: 不搜索, no rank: 无排名, + returns: + 保存的状态}

# Results in prose, in their order on their page.
#   page: a page of the manual, where it follows the questions; by default both READMEs.
#   text: by language. It may have {table}, by default the suite's first, and figures such as {ROW @ COLUMN}.
#   columns: the suite's headings, with those to show, by language.
#   rows: the suite's labels, with their names by language.
summaries:
  - suite: grid
    columns:
      Zork I (Zork1 r119):
        en: Zork I<br><sub>points of 350</sub>
        zh: Zork I<br><sub>得分，满分 350</sub>
      ALFWorld:
        en: ALFWorld, known rooms<br><sub>% won</sub>
        zh: ALFWorld，见过的房间<br><sub>胜率 %</sub>
      WebShop-1000:
        en: WebShop, 1,000 products<br><sub>% score</sub>
        zh: WebShop，1,000 件商品<br><sub>得分 %</sub>
      ScienceWorld:
        en: ScienceWorld, one of its 30 tasks<br><sub>% score</sub>
        zh: ScienceWorld，30 个任务之一<br><sub>得分 %</sub>
      Countdown:
        en: Countdown, 3 numbers ≤20<br><sub>% solved</sub>
        zh: Countdown，3 个 ≤20 的数<br><sub>解出 %</sub>
      Math:
        en: Easy generated math<br><sub>% solved</sub>
        zh: 生成的简单数学题<br><sub>解出 %</sub>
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

        Scores are means of three seeds; `+` names what pz adds to a paper's method. [The page of `grid`](leaderboards/grid.md) has their intervals, which are wide in Zork I. In the first four games,
        agents choose among listed commands; UniZero has no language model, and plays only those. A hand rule is a short script that does not learn.
        In ALFWorld it takes the initial model's scores, adds a bonus for commands with the task's words, and avoids repeats.

        The initial models have about a million weights. Except in Zork I, they first imitated a scripted player: in the last three games a weak one,
        to leave room for RL. The model in Zork I was trained on other Jericho games.

        - Outside Zork I, most of PriorZero's gain comes from two things that pz adds to the paper's method: heads that estimate advantages, and a penalty on repeated commands. MCTS adds nothing measurable, so the trained agents play without it.
        - Zork I is trained and scored in the same game, so the agents memorise one route. They find it by [returning to saved states](docs/algorithms/language-models.md#one-fixed-game), as in Go-Explore.
        - Budgets differ. In Countdown and math, PriorZero picks the best of nine replies; the RL methods reply once, but train on 24 times as many episodes. In Zork I they get 12 to 14 times the turns, and in WebShop 2.4 times the episodes.
        - PriorZero, GRPO, OPMD and RAFT tie overall. No RL method gains in WebShop, and no method clearly beats a hand rule. R3L's retries do not help in these games; they do [in a game built for them](docs/algorithms/language-models.md#r3l).
      zh: |
        {table}

        分数是三个随机种子的均值；`+` 标出 pz 在论文方法之上添加的部分。置信区间见 [`grid` 的页面](leaderboards/grid.md)，在 Zork I 中区间很宽。在前四个游戏中，智能体从列出的命令中选择；UniZero 没有语言模型，只能玩这四个。手写规则是不做学习的简短脚本。ALFWorld 的规则会询问初始模型，但偏好含有任务用词的命令，并避免重复。

        初始模型约有一百万个参数。除 Zork I 外，它们都先模仿过脚本玩家；后三个游戏的脚本玩家较弱，以便给 RL 留出提升空间。Zork I 所用的模型在其他 Jericho 游戏上训练过。

        - 在 Zork I 之外，PriorZero 的提升主要来自 pz 在论文方法之上添加的两项：估计优势的 heads，以及对重复命令的惩罚。MCTS 没有可测的贡献，所以训练后的智能体不做搜索。
        - Zork I 在同一个游戏中训练和评分，所以智能体记住的是一条路线。它们像 Go-Explore 那样，靠[回到保存的状态](docs/algorithms/language-models.md#one-fixed-game)找到这条路线。
        - 各方法的预算不同。在 Countdown 和数学题中，PriorZero 从九个回答中挑选最好的；RL 方法只回答一次，但训练局数是它的 24 倍。在 Zork I 中，RL 方法的回合数是它的 12 至 14 倍；在 WebShop 中，训练局数是它的 2.4 倍。
        - 总体上 PriorZero、GRPO、OPMD 和 RAFT 不分上下。RL 方法在 WebShop 中都没有提升，也没有哪种方法明显胜过手写规则。R3L 的重试在这些游戏中没有帮助，但[在为它设计的游戏中](docs/algorithms/language-models.md#r3l)有效。
  - suite: from-rewards
    page: docs/results.md
    text:
      en: |
        **[The warm start](docs/algorithms/warm-start.md)** is the planner's linear prior. Designed on ALFWorld, it learns [from rewards](leaderboards/from-rewards.md) to win {warm start alone @ ALFWorld unseen} % of its unseen games, with
        templated goals, listed commands and 50 turns. With human goals it wins {warm start alone @ ALFWorld, human goals} %.

        **A pretrained model.** Taught by a linear policy [with hindsight labels](docs/algorithms/warm-start.md#lessons), SmolLM2-135M wins {SmolLM2 taught @ ALFWorld unseen} % with templated goals and no list; untaught, {SmolLM2 untaught @ ALFWorld unseen} % of the first 50 games.

        **Search.** Planning in pz's text world model wins {planner @ Sokoban 6×6} % of new one-box 6×6 rooms in Sokoban, where it was tuned. The same run
        wins {blind, 256 @ Sokoban 6×6} % with a longer blind search, and {no search @ Sokoban 6×6} % with none. UniZero wins {unizero @ Sokoban 6×6} %.

  - suite: attempts
    page: docs/algorithms/attempts.md
    text:
      en: |
        {table}

# The questions, in the order of the page. Each has one row of its suite in one column.
#   controls: further rows that could explain the score, with their names. The strongest is shown,
#     of these, the table's own controls, random play and the initial model.
#   not_controls: the table's controls that explain nothing, such as a teacher.
#   Without `row`, the question is about the whole table, and has no figure.
questions:
  - suite: from-rewards
    question: Does the planner learn without demonstrations?
    game: ALFWorld's unseen games
    row: planner
    column: ALFWorld unseen
    not_controls: ["SmolLM2's teacher"]
    answer: Yes. Its warm start earns the whole score.
  - suite: from-rewards
    question: Can the planner teach SmolLM2-135M without demonstrations?
    game: ALFWorld's unseen games
    row: SmolLM2 taught
    column: ALFWorld unseen
    not_controls: [warm start alone]
    answer: Yes, in about 15 CPU-minutes. It writes its own commands, and won none of 50 games before. It stays far below its teacher, and seeds differ widely.
  - suite: models
    question: Does the planner keep what SmolLM2-135M knows?
    game: Crates, with new words
    row: planner
    column: Crates
    answer: Yes. Without the model, it is no better than chance. The game was written for pz.
  - suite: models
    question: Does GRPO use what SmolLM2-135M knows?
    game: Crates, with new words
    row: grpo
    column: Crates
    answer: Yes, but less well than the planner.
  - suite: from-rewards
    question: Does MCTS earn points?
    game: Sokoban in new rooms
    row: MCTS, 256
    column: Sokoban 6×6
    not_controls: ["MCTS, 16", "MCTS, 256"]
    controls: {planner: best-first search}
    answer: Yes, against no search, in the world model of text. Best-first search does as well, and blind search nearly so.
  - suite: grid
    question: Which method learns what?
    game: Six environments
    answer: PriorZero with heads learns five games with new tasks, and RL four, but neither clearly beats a hand rule, where there is one. In Zork I, all methods learn a route by returning to reached states.
  - suite: grid
    question: Does PriorZero with heads improve on its language model?
    game: ALFWorld
    row: priorzero
    column: ALFWorld
    answer: Yes, by its heads and its loop penalty. MCTS and the teaching add nothing measurable to them here.
  - suite: routes
    question: Does GRPO with returns learn a text adventure?
    game: Zork I
    row: grpo
    column: Zork I (Zork1 r119)
    answer: Yes, one route, by returns to reached states and replay. So do OPMD, RAFT and R3L.
  - suite: priorzero
    question: Does PriorZero with Go-Explore learn a text adventure?
    game: Zork I
    row: priorzero
    column: Zork1
    controls: {go-explore: Go-Explore}
    answer: Yes, by exploration. Go-Explore does as well without a network.
  - suite: priorzero
    question: Does PriorZero's small prior help?
    game: Zork I
    row: priorzero
    column: Zork1
    controls: {unizero: no prior}
    answer: Not measurably.
  - suite: priorzero
    question: Does PriorZero's search help?
    game: Zork I
    row: priorzero
    column: Zork1
    answer: No. Its policy head has learned the route.
  - suite: real-math
    question: Does SmolLM2-1.7B solve real math problems zero-shot?
    game: GSM8K
    row: zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct
    column: GSM8K
    controls: {most frequent answer: the most frequent answer}
    not_controls:
      - zeroshot · HuggingFaceTB/SmolLM2-1.7B-Instruct
      - zeroshot · HuggingFaceTB/SmolLM2-360M-Instruct
    answer: Yes, as many as published. In DAPO-Math it does not beat the most frequent answer. The grader [makes few errors](benchmarks/README.md#errors-of-the-math-grader).
  - suite: games
    question: Do the defaults learn new games?
    game: Small games
    answer: The planner and PriorZero learn all 19 games, and GRPO about half of them.
  - suite: attempts
    question: Does GRPO learn from its own attempts?
    game: Lock with three attempts, a game built for it
    row: grpo with attempts
    column: Lock
    answer: Yes. It nearly reaches the exact optimum.
