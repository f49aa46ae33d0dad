"""Rules for the algorithms that train a language model alone, such as GRPO."""

import math
import statistics
from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import base_name, imitates, learns_from_rewards, load_algorithm
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models._recipes import FRESH, is_fresh
from pz_agents.models._specs import PRETRAINED
from pz_agents.models.size import LARGE_MODEL, SMALL_MODEL, imitation_rate, reinforcement_rate
from pz_agents.policy_records.play import read_play_record
from pz_agents.prompting.conversation import NATIVE, find_template, write_reply
from pz_agents.settings.draft import Draft
from pz_agents.settings.games import Games, find_obstacle
from pz_agents.settings.model_facts import choose_native_limit, look_at_model, suits_native
from pz_agents.settings.presets import read_preset, read_table
from pz_agents.settings.rules.gpus import ADAPTER_RANK
from pz_agents.settings.rules.tasks import RECORDED, ROUTE_MODELS, require_model

_FRESH_TURNS, _FEWEST_FRESH_STEPS = 3000, 80
"""A fresh model's steps, times the turns of the longest random episode; and its fewest steps."""

_REPLAY_WORK, _FEWEST_REPLAY_STEPS = 50_000, 20
"""With `replay_wins` a step costs more and teaches more. So the steps times ``count_work`` are
limited too, which keeps a run below ten CPU-minutes. Timed in MergeQueue and Courier."""

_GRPO_FAMILY = ("grpo", "dr-grpo", "rloo", "gspo", "cispo", "dapo", "gigpo", "graphgpo")

_MOST_SCORED = 100
"""The longest list of commands that is scored whole in every turn."""

_UNEVEN_LENGTHS, _UNEVEN_PIECES = 0.6, 0.5
"""From this coefficient of variation of the commands' tokens, or this standard deviation of their
tokens per word, `whole` is too biased."""

_BYTES_PER_WEIGHT = 20
"""Weights, gradients, AdamW's moments and a copy that samples."""

_WARMUP_UPDATES = 5
_IMITATION_RATE, _IMITATION_RATES = 4e-4, {"tiny": 1.5e-4, "mini": 2e-4}


def return_to_states(run: Draft) -> None:
    """In one fixed game, training returns to states that it has reached, to learn a route."""
    games = run.games
    if not games.are_fixed or find_obstacle(run["algorithm"], run["agent"], games, probes=False):
        return
    needed = games.start.without_chance
    kwargs = {**needed, **run["env_kwargs"]} if run.record is None else run["env_kwargs"]
    obstacle = find_obstacle(run["algorithm"], run["agent"], games, probes=not needed)
    if not needed.items() <= kwargs.items():
        names = " ".join(f"env_kwargs.{name}={value}" for name, value in needed.items())
        obstacle = f"the game has chance without {names.lower()}"
    run.fill(obstacle or "every episode is the same game", return_to_states=not obstacle)
    if needed and run["return_to_states"] and run.record is None:
        run.fill("a route needs one game", env_kwargs=needed)


def bundled_policy(run: Draft) -> None:
    """A run starts from the game's bundled model; in a user's game, from a fresh one."""
    games = run.games
    start, has_lists = games.start, games.have_lists
    if has_lists and run["return_to_states"]:
        run.fill("the bundled model for routes", model=ROUTE_MODELS[-1])
    elif has_lists and (start.fresh_steps or not games.are_bundled) and _suits_fresh_model(run):
        run.fill("no bundled model knows this game", model=FRESH)
    elif start.match:
        run.fill("the bundled model for this game", model=start.model)
    elif any(game.find_traits().lists_commands for game in games) or imitates(run["algorithm"]):
        run.fill("the general bundled model", model=start.model)
    else:
        require_model(run, model=start.model if run["smoke_run"] else "")


def _suits_fresh_model(run: Draft) -> bool:
    names = read_table("games", "not_fresh")
    is_usual = all(run.peek(name) == run.kind.model_fields[name].default for name in names)
    is_usual &= run.peek("template") in (None, read_play_record(FRESH).template)
    is_free_to_choose = run.with_values(choose=True).peek("choose") in (True, "true", "whole")
    has_rewards = learns_from_rewards(run["algorithm"])
    return is_usual and is_free_to_choose and has_rewards and _is_plain_rl(run)


def _is_plain_rl(run: Draft) -> bool:
    """Return whether a run is of the kind that was tuned: groups of the model's own replies."""
    has_groups = base_name(run["algorithm"]) != "ppo" and not imitates(run["algorithm"])
    is_changed = run.peek("engines") or run.peek("envs") or run["agent"] != "zeroshot"
    return has_groups and not is_changed


def find_tuning(run: Draft) -> str | None:
    """Return what the run's model was tuned for: `fresh`, `route` or `game`."""
    games, model = run.games, run.model
    if not _is_plain_rl(run):
        return None
    if is_fresh(model) and games.have_lists:
        return "fresh"
    if model in ROUTE_MODELS and run["return_to_states"] and games.have_lists:
        return "route"
    return "game" if games.start.rl and model == games.start.model else None


def tuned_start(run: Draft) -> None:
    """A bundled model gets the sizes and rates that were tuned for it in this game."""
    tuning, defaults = str(find_tuning(run)), load_algorithm(run["algorithm"]).defaults
    values = dict(run.games.start.rl) if tuning == "game" else read_table("games", tuning)
    if options := values.pop("options", None):
        if run["algorithm"] != "grpo":  # its relatives differ from it by their scale
            options.pop("scale", None)
        values["options"] = {name: options[name] for name in options if name in dict(defaults)}
    if values.get("choose") == "whole" and _is_sharded_trl(run):
        values["choose"] = True
    if tuning == "fresh":
        if base_name(run["algorithm"]) in _GRPO_FAMILY:
            run.fill_case("fresh", "replay")
        steps = min(run.games.start.fresh_steps or values["steps"], _count_fresh_steps(run))
        run.fill("the length of this game's episodes", steps=steps)
        run.fill("another number of steps is taken whole", stop_early=run["steps"] == steps)
        if getattr(defaults, "scale", None) == "group":
            run.fill_case("fresh", "scale")
        if base_name(run["algorithm"]) == "raft":
            run.fill_case("fresh", "raft")
        if base_name(run["algorithm"]) == "r3l":
            reason = "with a fixed advantage for each win, the first lucky command takes over"
            run.fill(reason, options={"success_advantage": None})
    run.fill(f"{run.model} in this game", **read_table("games", "rl") | values)


def _count_fresh_steps(run: Draft) -> int:
    """Return the steps that a fresh model can take in a few CPU-minutes."""
    game, attempts, probe = run.games[0], run.games.attempts, run.games[0].probe()
    turns = min(probe.random_turns or probe.needed_turns, probe.limit, run["max_turns"])
    steps = max(_FRESH_TURNS // (turns * attempts), _FEWEST_FRESH_STEPS)
    if not run["replay_wins"]:
        return steps
    affordable = _REPLAY_WORK // (game.count_work(run["max_turns"]) * attempts)
    return min(steps, max(affordable, _FEWEST_REPLAY_STEPS))


def play_record(run: Draft) -> None:
    """A trained model keeps its prompt and its way of choosing commands."""
    record = run.play_record
    asks_rows = (run["datasets"] or run["env"] == QUESTIONS_ENV) and not _recites(run)
    values = record.agent_kwargs(on_file=bool(asks_rows))
    values.pop("stop_scores", None)  # a new run looks for more
    values.pop("temperature", None)  # see `exploration`
    if asks_rows and record.instruction is not None:
        values["env_kwargs"] = {"instruction": record.instruction}
    run.fill(RECORDED, **values)


def recorded_play(run: Draft) -> None:
    """Where nothing else is chosen, a model still plays as it was trained to."""
    play_record(run)
    if (temperature := run.play_record.temperature) is not None:
        run.fill(RECORDED, temperature=temperature)
    if turns := run.play_record.in_env(run["env"] or "").max_turns:
        run.fill(RECORDED, max_turns=turns)
    if run["template"] == NATIVE:
        run.fill("the template", max_new_tokens=choose_native_limit(run.model))


def _recites(run: Draft) -> bool:
    """Return whether a run imitates the rows of files, which are always asked bare."""
    return bool(run["datasets"]) and imitates(run["algorithm"])


def reply_format(run: Draft) -> None:
    """The model and the game decide whether commands are chosen, and the prompt."""
    model = look_at_model(run.model)
    is_chat = model.template.by_family
    if run.is_open("choose") and not model.writes_commands:
        template = run.peek("template") or ("brief" if is_chat else model.template.name)
        if lists := _measure_lists(run, template):
            reason = "the model's size and the game's lists of commands"
            run.fill(reason, choose=_choose_way(run, lists))
    if not is_chat:
        return
    template = None  # the model and its record decide
    if run["choose"]:  # such a reply has no thought, so a prompt that asks for one costs tokens
        template = "brief"
    elif suits_native(run.model) and run["reward_function"]:  # it may look for think tags
        template = "chat"
    elif suits_native(run.model) and not _recites(run):
        template = NATIVE
    run.fill("whether a chat model chooses from a list", template=template)


def reply_limit(run: Draft) -> None:
    """A reply gets the tokens that this model needs for a command or an answer."""
    if not run.is_open("max_new_tokens"):
        return
    model, probes, has_gpu = look_at_model(run.model), run.games.probes, run.machine.gpus > 0
    template = find_template(run["template"] or model.template.name)
    is_answer = any(p.tag == "answer" for p in probes) and not Games(run.games[:1]).have_lists
    is_long = is_answer and template.by_family and model.parameters >= LARGE_MODEL
    if (template.name == NATIVE or is_long) and not run["choose"]:
        tokens = choose_native_limit(run.model, is_answer=is_answer, has_gpu=has_gpu)
    elif template.by_family and not run["choose"]:
        tokens = 512 if has_gpu else 256
    else:
        said = (write_reply(template, text, p.tag, ()) for p in probes for text in p.replies)
        listed = (count for sizes in _measure_lists(run, template.name) for count, _ in sizes)
        tokens = 8 * math.ceil((2 * max((*map(model.count, said), *listed), default=0) or 32) / 8)
    reason = "the length of this model's replies in this game"
    run.fill(reason, max_new_tokens=min(tokens, model.context // 4))


def _is_sharded_trl(run: Draft) -> bool:
    """Return whether TRL trains in processes of its own, which cannot follow `choose=whole`."""
    has_ranks = (run.peek("learner_ranks") or 1) > 1 or run.peek("runtime") not in (None, "local")
    return run.peek("backend") == "trl" and (has_ranks or bool(run.peek("engines")))


def _measure_lists(run: Draft, template_name: str) -> list[list[tuple[int, int]]]:
    """Return the tokens and words of each command as the model would write it, state by state."""
    model, template = look_at_model(run.model), find_template(template_name)
    sizes = []
    for probe in run.games.probes:
        for commands in filter(None, probe.lists):
            listed = commands[: _MOST_SCORED + 1]
            replies = (write_reply(template, command, probe.tag, listed) for command in listed)
            sizes.append([(model.count(reply), len(reply.split())) for reply in replies])
    return sizes


def _choose_way(run: Draft, lists: list[list[tuple[int, int]]]) -> bool | str:
    """Return the value of `choose` for lists of commands with these sizes.

    A softmax over summed log-probs favours commands with few tokens, most of all where the model
    spells unknown words in pieces. Choosing token by token does not, but vLLM cannot do it.
    """
    if _is_sharded_trl(run):
        return not run.peek("engines")
    if run.peek("engines"):
        return "whole"
    tokens = [[count for count, _ in sizes] for sizes in lists]
    pieces = [[count / max(words, 1) for count, words in sizes] for sizes in lists]
    variation = statistics.fmean(statistics.pstdev(n) / max(statistics.fmean(n), 1) for n in tokens)
    spread = statistics.fmean(map(statistics.pstdev, pieces))
    is_biased = variation >= _UNEVEN_LENGTHS or spread >= _UNEVEN_PIECES
    return True if is_biased or max(map(len, lists)) > _MOST_SCORED else "whole"


def exploration(run: Draft) -> None:
    """A small model that chooses from lists needs help to keep trying other commands."""
    algorithm, model, games = base_name(run["algorithm"]), run.model, run.games
    if algorithm == "r3l":
        run.fill_case("retries")
    if run["correction"] != "none" and algorithm.startswith("r3l"):
        run.fill("R3L's correction needs it", temperature=1.0)
    if model in PRETRAINED and run["choose"] and games.have_lists and not imitates(algorithm):
        if games.start.is_new:
            run.fill_case("new_game")
        if algorithm in ("raft", "raft-pp") and (games.start.is_new or not find_tuning(run)):
            run.fill_case("rare_wins")
    if temperature := run.play_record.temperature:
        run.fill(RECORDED, temperature=temperature)
    chooses = run["choose"] in (True, "true", "whole") and run["agent"] == "zeroshot"
    explores = chooses and learns_from_rewards(algorithm) and games.have_lists
    if explores and suits_native(model) and not look_at_model(run.model).writes_commands:
        run.fill_case("small_chat_model")


def run_size(run: Draft) -> None:
    """The cost of an episode on this machine decides the batch and the steps."""
    if imitates(run["algorithm"]):
        return
    updates = max(_read_algorithm(run).get("warmup_updates", 0), _WARMUP_UPDATES)
    run.fill("AdamW's first updates are large", warmup_updates=updates)
    if not any(map(run.is_open, ("steps", "group_size", "groups_per_step"))):
        return
    turns = run["max_turns"] if run.games else 1
    turns = min(turns, 2 * max(probe.random_turns or turns for probe in run.games.probes))
    turns *= run.games.attempts
    if run.machine.gpus:
        episodes, steps = 256, 200
    elif look_at_model(run.model).parameters < SMALL_MODEL:
        episodes, steps = min(max(512 // turns // 8 * 8, 16), 128), 80
    else:
        cost = turns * (1 if run["choose"] else math.ceil(run["max_new_tokens"] / 32))
        episodes, steps = min(max(128 // cost // 8 * 8, 8), 128), 20
    reason = "the cost of an episode on this machine"
    if base_name(run["algorithm"]) == "ppo":
        run.fill("a critic needs no other attempt", group_size=1)
    run.fill(reason, group_size=8 if episodes >= 32 else 4, steps=steps)
    run.fill(reason, groups_per_step=max(episodes // run["group_size"], 1))


def learning_rate(run: Draft) -> None:
    """The model's size decides whether an adapter learns, and how fast."""
    parameters, card = look_at_model(run.model).parameters, run.machine.gpu_bytes
    is_alone = run["learner_ranks"] == 1 and not (run["offload"] or run["trained_layers"])
    if card and is_alone and parameters * _BYTES_PER_WEIGHT > 0.7 * card:
        run.fill("all weights would not fit the GPU", lora_rank=ADAPTER_RANK)
    rate = reinforcement_rate(parameters, adapter=bool(run["lora_rank"]))
    if imitates(run["algorithm"]):
        usual = _IMITATION_RATES.get(run.model, _IMITATION_RATE)
        rate = imitation_rate(run.model, adapter=bool(run["lora_rank"])) or usual
    run.fill("the model's size", learning_rate=rate)


def algorithm_defaults(run: Draft) -> None:
    """What is left has the values of the algorithm's own preset."""
    episodes = 16 if run.games.are_fixed else 100
    run.fill("how much the game's episodes differ", verdict_episodes=episodes)
    run.fill("usual for this algorithm", **{"steps": 200, **_read_algorithm(run)})


def _read_algorithm(run: Draft) -> Mapping[str, Any]:
    """Return the preset of the algorithm that the run's takes after, if that sets anything."""
    name = "sft" if imitates(run["algorithm"]) else base_name(run["algorithm"])
    return read_preset(name) if name in ("sft", "ppo", "dapo") else {}
