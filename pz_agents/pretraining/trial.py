"""Lets a new model play a few held-out tasks, and says whether it is usable.

The loss does not tell: a model with a low loss may never end a reply. Replies are little longer
than those that were taught, so the trial takes little time even for a bad model.
"""

from collections.abc import Sequence
from typing import NamedTuple

from pz_agents.models import GenerateRequest
from pz_agents.models.protocol import LanguageModel, Message
from pz_agents.policy_records.play import PlayRecord
from pz_agents.policy_records.trained_tasks import count_trained, episode_key
from pz_agents.pretraining._chats import Chat
from pz_agents.pretraining._recipe import Demonstrations
from pz_agents.prompting import ZeroShot
from pz_agents.rollout.evaluate import evaluate, summarize
from pz_agents.rollout.evaluation import Evaluation
from pz_envs.catalog import find

_MOST_CUT = 0.2
_MOST_INVALID = 0.5
_ADVICE = "Raise `episodes`, `epochs` or `width`, or lower `batch_tokens` for more updates"


class Trial(NamedTuple):
    """What a model did on one source of tasks, and why that is too little (empty if it is not)."""

    text: str
    fault: str


def try_env(
    model: LanguageModel, record: PlayRecord, source: Demonstrations, count: int, trained: set[str]
) -> Trial:
    """Play ``count`` evaluation episodes greedily, and again at temperature 1, as RL samples."""
    row = find(source.env)
    kwargs = {name: value for name, value in source.env_kwargs.items() if name != "split"}
    turns = min(source.max_turns, row.max_turns)
    evaluation = Evaluation(env=row.id, env_kwargs=kwargs, turns=turns)
    agents = (ZeroShot(model, temperature, **record.agent_kwargs()) for temperature in (0.0, 1.0))
    greedy, sampled = (evaluate(agent, evaluation, count).episodes for agent in agents)
    steps = [step for episode in sampled for step in episode.steps]
    invalid = sum(not step.valid for step in steps) / max(len(steps), 1)
    cut = summarize(sampled)["cut_replies"]
    wins = [sum(episode.success for episode in played) for played in (greedy, sampled)]
    text = (
        f"{source.env}: won {wins[0]} of {count} episodes; at temperature 1 it won {wins[1]}, with "
        f"{invalid:.0%} of its commands invalid and {cut:.0%} cut"
    )
    if seen := count_trained(trained, map(episode_key, greedy)).text:
        text += f" ({seen})"
    if cut > _MOST_CUT:
        return Trial(text, f"its replies in {source.env} do not end")
    if invalid > _MOST_INVALID and 2 * wins[1] < count:
        return Trial(text, f"most of its commands in {source.env} are invalid")
    scores = any(e.success or e.score_norm > 0 or e.reward > 0 for e in (*greedy, *sampled))
    return Trial(text, "" if scores else f"it never scores in {source.env}")


def try_chats(model: LanguageModel, record: PlayRecord, name: str, chats: Sequence[Chat]) -> Trial:
    """Ask for the first reply of each chat, and compare it with the one in the file ``name``."""
    limit = record.max_new_tokens or 1
    requests, wanted = [], []
    for chat in chats:
        turn = next(n for n, message in enumerate(chat) if message["role"] == "assistant")
        messages: list[Message] = [
            {"role": m["role"], "content": m["content"]} for m in chat[:turn]
        ]
        prompt = model.render(messages)[limit - model.max_context :]
        requests.append(GenerateRequest(prompt, limit, 0, 0.0))
        wanted.append(chat[turn]["content"].strip())
    replies = model.generate(requests)
    equal = sum(reply.text.strip() == text for reply, text in zip(replies, wanted, strict=True))
    cut = sum(reply.finish == "length" for reply in replies) / len(replies)
    text = f"{name}: {equal} of {len(replies)} replies equal the file's, {cut:.0%} are cut"
    return Trial(text, f"its replies to {name} do not end" if cut > _MOST_CUT else "")


def judge_trials(trials: Sequence[Trial]) -> str:
    """Return one line that says whether the model is usable, and if not, what to change."""
    faults = [trial.fault for trial in trials if trial.fault]
    if not faults:
        return "the model is usable"
    verdict = "not usable" if len(faults) == len(trials) else "only partly usable"
    return f"the model is {verdict}: {'; '.join(faults)}. {_ADVICE}"
