"""What ``pz-agents agents`` prints: each agent and algorithm with one line about it."""

from collections.abc import Iterable, Iterator

from pz_agents.algorithms import ALGORITHMS
from pz_agents.methods import LEARN, METHODS
from pz_agents.sdk.loading import BUILT_IN, agent_names

_MAIN_METHODS = ("priorzero", "priorzero-ppo", "unizero", "grpo", "opmd", "raft", "r3l")

ABOUT = {
    "random": "plays an admissible command at random",
    "first": "plays the first command of the list",
    "expert": "plays the environment's known solution",
    "zeroshot": "prompts a language model",
    "few-shot": "prompts it with the expert's episodes as examples",
    "own-examples": "prompts it with its own wins; --algorithm learn collects them",
    "react": "lets it think before each command",
    "templated": "prompts it with the templates of a matrix's protocol",
    "reflexion": "lets it reflect on a failed attempt, and try again",
    "best-of-n": "samples several replies and plays the best",
    "self-consistency": "samples several replies and plays the most frequent",
    "tools": "lets a language model play by tool calls",
    "hand-rule": "adds a hand-written rule to a language model's log-probs",
    "mcts": "tree search in snapshots of the environment",
    "explore": "keeps an archive of game states, and returns to them",
    "blind-search": "tries random expressions in Countdown; the control there",
    "webshop-rule": "a rule for WebShop",
    LEARN: "calls the agent's own methods learn, save and load",
    "grpo": "policy gradient; the baseline is the mean reward of a task's rollouts",
    "gigpo": "grpo with a further advantage for each turn",
    "graphgpo": "gigpo with returns from a graph of the visited states",
    "dapo": "grpo with dynamic sampling and a length penalty",
    "dr-grpo": "grpo without normalising by deviation and length",
    "rloo": "REINFORCE with a leave-one-out baseline",
    "gspo": "grpo with one importance ratio for a whole reply",
    "cispo": "grpo that clips the importance weight, not the update",
    "grpo-shuffled": "grpo with shuffled rewards, a control",
    "opmd": "policy mirror descent, which can use rollouts of older weights",
    "opmd-reweight": "opmd with a higher weight on successes",
    "raft": "imitates the model's own successful rollouts",
    "raft-pp": "raft with a clipped importance ratio",
    "r3l": "reflects on a failure, retries, and learns from both attempts",
    "r3l-trinity-fork": "r3l as in its authors' fork of Trinity-RFT",
    "r3l-trinity-release": "r3l as in Trinity-RFT's release",
    "ppo": "policy gradient with a learned critic",
    "sft": "imitates the expert, or a file of chats",
    "more-sft": "sft again, as the control for RL after sft",
    "dagger": "imitates the expert in states that the model reaches",
    "distill": "learns from a teacher model's log-probs of its own replies",
    **{name: method.about for name, method in METHODS.items()},
}


def list_agents() -> Iterator[str]:
    """Yield the lines of the list."""
    yield "The seven methods (--algorithm; begin with):"
    yield from _describe(_MAIN_METHODS)
    yield "\nAgents that play without training (--agent):"
    yield from _describe(name for name in agent_names() if name not in METHODS)
    yield "  or a run's folder, package.module:Name, path/file.py:Name, program:CMD, external:CMD"
    yield "\nMore methods for games that list their commands (--algorithm; --model adds a prior):"
    yield from _describe(name for name in METHODS if name not in _MAIN_METHODS)
    yield "\nFor an agent that learns by itself (--algorithm, with --agent):"
    yield from _describe([LEARN])
    yield "\nMore algorithms that train a language model (--algorithm, with --model):"
    yield from _describe(name for name in ALGORITHMS if name not in _MAIN_METHODS)
    yield "  or your own: path/file.py:Name"


def _describe(names: Iterable[str]) -> Iterator[str]:
    places = {**BUILT_IN, **ALGORITHMS}
    for name in names:
        yield f"  {name:<20} {ABOUT.get(name) or places.get(name, 'installed')}"
