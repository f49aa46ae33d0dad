# The zero-shot protocol of TALES: 122 games, 100 turns each, 5 seeds of the model.
#   pz-bench run --matrix tales --model openai:NAME@URL
# docs/guides/leaderboards.md says where the games come from.
name: tales
title: TALES
question: Where does the model stand on the TALES leaderboard?
seeds: [0, 1, 2, 3, 4]
leaderboard:
  source: TALES, arXiv:2504.14128; microsoft/tale-suite at fdbdf2b
  measure: highest score within 100 turns, over the game's maximum
  anchors: tales*
  datasets: [alfworld]
  departures:
    - Each request has its own sampling seed. TALES sends one seed for a whole run.
    - Thoughts are removed from a reply, and count towards its token limit. TALES ran its reasoning
      models with a second agent and a larger limit.
    - A conversation that outgrows the model's context loses its oldest turns, with a warning.
    - Jericho refuses commands that open files, such as save and restore, and drops backslashes and
      characters outside ASCII. A story that halts the interpreter restarts.
    - ScienceWorld lists objects of the same name in a fixed order. In TALES the order depends on
      Java's identity hashes.
    - TextWorld also refuses undo, restart, quit, hint, empty commands and those over 100 characters.
defaults:
  episodes: 1
  max_turns: 100
  # No early stop for a model that is stuck.
  max_invalid_streak: 1000
  max_repeats: 1000
  max_tokens: 100000000
  agent_kwargs: {temperature: 0, max_new_tokens: 100}
  env_kwargs: {verbatim: true}
  protocol:
    name: tales
    list_commands: false
    score: highest
    restart: "{{ ending }}\n\n-= Restarting =-\n{{ opening }}"
    intercept: [{pattern: '\n', answer: The game only allows one action per step.}]
    prompt:
      sources:
        original:
          url: https://raw.githubusercontent.com/microsoft/tale-suite/fdbdf2beea278f62b73ae468de00316a480de77b/agents/llm.py
          sha256: 722c1cbab28afd311f1463d5a61fa752f59df5ee915b31d314108e4a9d7305ff
          licence: MIT
          optional: true
      system: >-
        {% if original %}{{ original.SYSTEM_PROMPT }}{% else %}Earn as many points as you can in this
        text game. Answer every message with one brief command and nothing else, such as: open door.
        The command help may list what the game understands.{% endif %}
      user: "{{ observation }}\n> "
      assistant: "{{ command }}\n"
exclude: [{env: pz/Hollywood-v0}, {env: pz/Sherbet-v0}, {env: pz/Theatre-v0}]
rows:
  # The first test game of each level of GATA's cooking games.
  - &cooking
    <<: &player {algorithms: [templated], models: [smollm2], optional: true}
    group: TextWorld
    environments: [pz/TextWorldCooking-v0]
    column_label: CookingLevel1
    files: {game: tw-cooking/test/difficulty_level_1/*.z8}
  - {<<: *cooking, column_label: CookingLevel2, files: {game: tw-cooking/test/difficulty_level_2/*.z8}}
  - {<<: *cooking, column_label: CookingLevel3, files: {game: tw-cooking/test/difficulty_level_3/*.z8}}
  - {<<: *cooking, column_label: CookingLevel4, files: {game: tw-cooking/test/difficulty_level_4/*.z8}}
  - {<<: *cooking, column_label: CookingLevel5, files: {game: tw-cooking/test/difficulty_level_5/*.z8}}
  - {<<: *cooking, column_label: CookingLevel6, files: {game: tw-cooking/test/difficulty_level_6/*.z8}}
  - {<<: *cooking, column_label: CookingLevel7, files: {game: tw-cooking/test/difficulty_level_7/*.z8}}
  - {<<: *cooking, column_label: CookingLevel8, files: {game: tw-cooking/test/difficulty_level_8/*.z8}}
  - {<<: *cooking, column_label: CookingLevel9, files: {game: tw-cooking/test/difficulty_level_9/*.z8}}
  - {<<: *cooking, column_label: CookingLevel10, files: {game: tw-cooking/test/difficulty_level_10/*.z8}}
  # The first test seed of each game.
  - <<: &express
      <<: *player
      group: TextWorldExpress
      tasks: [0]
      protocol: {opening: &task "{{ instruction }}\n\n{{ observation }}", whole_percent: true}
    column_label: CookingWorld
    environments: [pz/TWX-Cooking-v0]
    env_kwargs: {params: "numLocations=1,numIngredients=2,numDistractorItems=5,includeDoors=0,limitInventorySize=0"}
  - {<<: *express, column_label: TextWorldCommonsense, environments: [pz/TWX-TWC-v0],
     env_kwargs: {params: "numLocations=1,numItemsToPutAway=1,includeDoors=0,limitInventorySize=0"}}
  - {<<: *express, column_label: CoinCollector, environments: [pz/TWX-Coin-v0],
     env_kwargs: {params: "numLocations=1,numDistractorItems=5,limitInventorySize=0"}}
  - {<<: *express, column_label: Arithmetic, environments: [pz/TWX-Arithmetic-v0]}
  - {<<: *express, column_label: MapReader, environments: [pz/TWX-MapReader-v0],
     env_kwargs: {params: "numLocations=2,maxDistanceApart=1,maxDistractorItemsPerLocation=2,includeDoors=0,limitInventorySize=0"}}
  - {<<: *express, column_label: Sorting, environments: [pz/TWX-Sorting-v0]}
  - {<<: *express, column_label: SimonSays10, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=10,numDistractors=4,memorization=0"}}
  - {<<: *express, column_label: SimonSays50, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=50,numDistractors=4,memorization=0"}}
  - {<<: *express, column_label: SimonSays100, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=100,numDistractors=4,memorization=0"}}
  - {<<: *express, column_label: SimonSaysWithMemory10, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=10,numDistractors=4,memorization=1,verbose=0"}}
  - {<<: *express, column_label: SimonSaysWithMemory50, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=50,numDistractors=4,memorization=1,verbose=0"}}
  - {<<: *express, column_label: SimonSaysWithMemory100, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=100,numDistractors=4,memorization=1,verbose=0"}}
  - {<<: *express, column_label: SimonSaysWithMemory10Verbose, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=10,numDistractors=4,memorization=1,verbose=1"}}
  - {<<: *express, column_label: SimonSaysWithMemory50Verbose, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=50,numDistractors=4,memorization=1,verbose=1"}}
  - {<<: *express, column_label: SimonSaysWithMemory100Verbose, environments: [pz/TWX-SimonSays-v0],
     env_kwargs: {params: "gameLength=100,numDistractors=4,memorization=1,verbose=1"}}
  - {<<: *express, column_label: PeckingOrder, environments: [pz/TWX-PeckingOrder-v0]}
  # The first game by name of each task type.
  - {<<: &house {<<: *player, group: ALFWorld, environments: [pz/ALFWorld-v0], tasks: [0]},
     column_label: PickAndPlaceSimpleSeen,
     env_kwargs: {split: valid_seen, task_types: pick_and_place_simple}}
  - {<<: *house, column_label: LookAtObjInLightSeen,
     env_kwargs: {split: valid_seen, task_types: look_at_obj_in_light}}
  - {<<: *house, column_label: PickCleanThenPlaceInRecepSeen,
     env_kwargs: {split: valid_seen, task_types: pick_clean_then_place_in_recep}}
  - {<<: *house, column_label: PickHeatThenPlaceInRecepSeen,
     env_kwargs: {split: valid_seen, task_types: pick_heat_then_place_in_recep}}
  - {<<: *house, column_label: PickCoolThenPlaceInRecepSeen,
     env_kwargs: {split: valid_seen, task_types: pick_cool_then_place_in_recep}}
  - {<<: *house, column_label: PickTwoObjAndPlaceSeen,
     env_kwargs: {split: valid_seen, task_types: pick_two_obj_and_place}}
  - {<<: *house, column_label: PickAndPlaceSimpleUnseen,
     env_kwargs: {split: valid_unseen, task_types: pick_and_place_simple}}
  - {<<: *house, column_label: LookAtObjInLightUnseen,
     env_kwargs: {split: valid_unseen, task_types: look_at_obj_in_light}}
  - {<<: *house, column_label: PickCleanThenPlaceInRecepUnseen,
     env_kwargs: {split: valid_unseen, task_types: pick_clean_then_place_in_recep}}
  - {<<: *house, column_label: PickHeatThenPlaceInRecepUnseen,
     env_kwargs: {split: valid_unseen, task_types: pick_heat_then_place_in_recep}}
  - {<<: *house, column_label: PickCoolThenPlaceInRecepUnseen,
     env_kwargs: {split: valid_unseen, task_types: pick_cool_then_place_in_recep}}
  - {<<: *house, column_label: PickTwoObjAndPlaceUnseen,
     env_kwargs: {split: valid_unseen, task_types: pick_two_obj_and_place}}
  # The first test variation of each task, without simplifications.
  - <<: *player
    group: ScienceWorld
    environments: [pz/ScienceWorld-*-v0]
    tasks: [0]
    protocol: {opening: *task}
  - <<: *player
    group: Jericho
    environments: ["family:jericho"]
    env_kwargs: {fixed_seed: true}
