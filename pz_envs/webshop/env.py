"""The WebShop environment: one instruction an episode, from the search bar to a purchase.

Observations, actions, search results and rewards are those of the original text environment
(Yao et al. 2022) for the same files. Two things differ by default and can be switched back: the
goal is drawn uniformly from the chosen split (the original's draw shifts every weight by one), and
the random prices come from a seed (the original's differ from process to process).
"""

import json
import random
import re
from collections.abc import Mapping
from typing import Any, ClassVar, Literal, NamedTuple, cast, get_args

import numpy as np

from pz_envs._arguments import check_choice
from pz_envs.errors import ConfigError, EnvError
from pz_envs.migrate import is_same_shop_task
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index
from pz_envs.webshop.expert import oracle_action, reader_action, without_price
from pz_envs.webshop.goals import (
    GoalKind,
    Goals,
    Split,
    draw_like_original,
)
from pz_envs.webshop.session import ObservationMode, Session
from pz_envs.webshop.shop import Shop
from pz_envs.webshop.sources import BUILT_IN, PUBLISHED, open_shop, usual_goals

SEARCH_PLACEHOLDER = "search[<query>]"
"""The admissible command that stands for every search; sent literally, it searches for the goal."""

Draw = Literal["uniform", "faithful"]
_MAX_HISTORY = 100

_RULES = (
    "You are shopping online. Find a product that fits the instruction, choose its options and buy "
    "it. Write search[words] to search, or click[text] to click one of the texts on the page, such "
    "as click[buy now]. Buying ends the episode; its score is the share of the wanted attributes, "
    "options and price that the product meets."
)


class _Tasks(NamedTuple):
    """A shop with its goals. ``name`` begins their task ids, and ``identity`` is in snapshots."""

    shop: Shop
    goals: Goals
    name: str
    identity: str

    def has_snapshot(self, identity: str, index: int, header: Mapping[str, Any]) -> bool:
        """Return whether a snapshot is of one of these tasks."""
        if identity == self.identity:
            return True
        if index >= len(self.goals):
            return False
        task_id, goal = f"{self.name}/{index}", self.goals[index].instruction_text
        return is_same_shop_task(header, identity, self.identity, task_id, goal)


class WebShopEnv(TextEnv):
    """An instruction and web pages in, ``search[...]`` and ``click[...]`` out.

    ``info["admissible_commands"]`` holds ``click[...]`` for everything on the page and, where
    there is a search bar, ``search[<query>]``: put words in place of ``<query>``; sent as it is,
    it searches for the instruction's words. As in the original, searching works on every page.

    Args:
        source: ``"products_1000"``, ``"products_full"``, ``"builtin"`` or a folder. The
            first two are the published shops, and pz generates the third. A folder
            is made by ``pz-envs data import-webshop`` or holds the original's files; see
            ``open_shop``.
        num_products: use only the first N records. None takes all (10,000 built in).
        goals: ``"human"`` or ``"synthetic"`` instructions. None takes the synthetic ones of
            ``"products_1000"``, which has only 13 human ones, and the human ones of other shops.
        split: ``"train"``, ``"eval"``, ``"test"``, ``"all"``, ``"product_train"``,
            ``"product_test"``, ``"fork_train"`` or ``"fork_test"``. The product splits share no
            product (``Goals.in_split``). The fork splits are the ranges of the published R3L runs.
        observation_mode: ``"text_rich"``, ``"text"`` or ``"url"``.
        draw: how a seed picks a goal: ``"uniform"``, or ``"faithful"`` to the original's weights.
            The original shifts every weight by one goal. ``reset(options={"index": i})`` picks goal
            ``i`` of all.
        price_seed: seed of prices and price limits.
        show_attributes: link product pages to their attributes.
        num_prev_obs: earlier observations to show. They come before the current one, oldest first.
        num_prev_actions: earlier actions to show. They stand between the observations.
        admissible_commands: whether ``info`` lists them.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range, or the split holds no goals.
        DataError: the files of ``source`` are missing or broken.
    """

    family: ClassVar[str] = "webshop"
    reply_tag: ClassVar[str] = "action"
    can_snapshot: ClassVar[bool] = True
    command_templates: ClassVar[tuple[str, ...]] = (SEARCH_PLACEHOLDER,)
    can_copy = False

    def __init__(
        self,
        *,
        source: str = "products_1000",
        num_products: int | None = None,
        goals: GoalKind | None = None,
        split: Split = "train",
        observation_mode: ObservationMode = "text_rich",
        draw: Draw = "uniform",
        price_seed: int = 0,
        show_attributes: bool = False,
        num_prev_obs: int = 0,
        num_prev_actions: int = 0,
        admissible_commands: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("observation_mode", observation_mode, get_args(ObservationMode))
        check_choice("draw", draw, get_args(Draw))
        for name, value in (("num_prev_obs", num_prev_obs), ("num_prev_actions", num_prev_actions)):
            if not 0 <= value <= _MAX_HISTORY:
                raise ConfigError(f"{name}={value}: allowed are 0 to {_MAX_HISTORY}")
        goals = goals or usual_goals(source)
        self._source, self._price_seed = str(source), price_seed
        self._task_source = {"source": source, "num_products": num_products, "goals": goals}
        self._own_tasks = self._tasks = self._open_tasks(self._source, num_products, goals)
        self._range = self._tasks.goals.in_split(split)
        self._sums = (
            np.cumsum(self._tasks.goals.weights(self._range)) if draw == "faithful" else None
        )
        self.task_range = self._range if draw == "uniform" else None
        self._mode: ObservationMode = observation_mode
        self._show_attributes = show_attributes
        self._history = (num_prev_obs, num_prev_actions)
        self._list_commands = admissible_commands
        self._session = self._new_session(self._range[0])
        self._past_observations: list[str] = []
        self._past_actions: list[str] = []

    def expert_action(self) -> str | None:
        """Return the oracle's next action; it knows which product the goal is about."""
        if self._outcome is None or self._outcome.terminated:
            return None
        return oracle_action(self._session, self._tasks.shop, self._goal)

    def teacher_action(self) -> str | None:
        """Return the next action of a shopper who only reads what the pages show."""
        if self._outcome is None or self._outcome.terminated:
            return None
        return reader_action(self._session, self._goal.instruction_text)

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random click, or where nothing leads on a search for words of the goal."""
        page = self._session.page
        texts = [text for text in page.clickables if text and text != "search"]
        if texts and not page.has_search_bar:
            return f"click[{texts[int(rng.integers(len(texts)))]}]"
        words = without_price(self._goal.instruction_text).split()
        count = int(rng.integers(1, min(5, len(words)) + 1))
        chosen = sorted(rng.choice(len(words), size=count, replace=False))
        return f"search[{' '.join(words[index] for index in chosen)}]"

    def state_key(self) -> str:
        """Return the page's address, which has the search, the product and the chosen options."""
        return self._session.state.url

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._tasks = self._own_tasks
        self._session = self._new_session(self._choose(seed, options))
        self._task_id = f"{self._tasks.name}/{self._index}"
        self._max_score = 1.0
        self._instruction = f"{_RULES}\nInstruction: {self._goal.instruction_text}"
        observation = self._session.observe(self._mode)
        self._past_observations = [observation]
        self._past_actions = []
        return self._outcome_of(observation, valid=True)

    def _advance(self, command: str) -> Outcome:
        action = command
        if command == SEARCH_PLACEHOLDER:
            action = f"search[{without_price(self._goal.instruction_text)}]"
        valid = self._session.act(action)
        observation = self._with_history(self._session.observe(self._mode), command)
        verdict = self._session.verdict
        if verdict is None:
            return self._outcome_of(observation, valid=valid)
        reward = verdict.reward
        return Outcome(
            observation,
            score=reward,
            reward=reward,
            terminated=True,
            success=reward >= 1.0,
            admissible_commands=() if self._list_commands else None,
            extra={**self._extra(), "verdict": dict(verdict.parts)},
        )

    def _save(self) -> bytes:
        state = {
            "identity": self._tasks.identity,
            "index": self._index,
            "session": self._session.save(),
            "observations": self._past_observations,
            "actions": self._past_actions,
        }
        return json.dumps(state, sort_keys=True).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        state = json.loads(engine)
        tasks = self._find_tasks(header["task_id"])
        if not tasks.has_snapshot(state["identity"], state["index"], header):
            raise EnvError(
                f"this snapshot is of another shop or price seed ({state['identity']}); this "
                f"environment has {self._own_tasks.identity}: make it with the same source, "
                "num_products, goals and price_seed"
            )
        self._tasks = tasks
        self._session = self._new_session(state["index"])
        self._session.load(state["session"])
        self._past_observations = state["observations"]
        self._past_actions = state["actions"]

    def _open_tasks(self, source: str, num_products: int | None, kind: GoalKind) -> _Tasks:
        shop = open_shop(source, num_products)
        return _Tasks(
            shop=shop,
            goals=shop.goals(kind, self._price_seed),
            name=f"webshop/{shop.name}/{kind}",
            identity=f"{shop.fingerprint}/{kind}/{self._price_seed}",
        )

    def _find_tasks(self, task_id: str) -> _Tasks:
        """Return the tasks of a snapshot. The default shop also restores those of pz's own."""
        if self._source != PUBLISHED or task_id.startswith(f"{self._own_tasks.name}/"):
            return self._own_tasks
        _, shop, goals, _ = task_id.split("/")
        kind = cast(GoalKind, goals)
        if size := re.fullmatch(rf"{BUILT_IN}-(\d+)", shop):
            return self._open_tasks(BUILT_IN, int(size[1]), kind)
        return self._open_tasks(PUBLISHED, None, kind)

    def _choose(self, seed: int, options: Mapping[str, Any]) -> int:
        if options.get("index") is not None:
            return task_index(options, len(self._tasks.goals))
        assert self._sums is not None  # else the seed has chosen an index
        return self._range[draw_like_original(self._sums, random.Random(seed))]

    def _new_session(self, index: int) -> Session:
        self._index = index
        self._goal = self._tasks.goals[index]
        return Session(
            self._tasks.shop,
            self._goal,
            str(index),
            self._tasks.goals.prices,
            show_attributes=self._show_attributes,
        )

    def _with_history(self, observation: str, action: str) -> str:
        """Return the observation behind as much history as was asked for, and record both."""
        observations, actions = self._history
        if not observations and not actions:
            return observation
        self._past_actions.append(action)
        parts = [observation]
        for back in range(1, max(observations, actions) + 1):
            if back <= actions and back <= len(self._past_actions):
                parts.append(self._past_actions[-back])
            if back <= observations and back <= len(self._past_observations):
                parts.append(self._past_observations[-back])
        self._past_observations.append(observation)
        del self._past_observations[: -max(1, observations)]
        del self._past_actions[: -max(1, actions)]
        return " [SEP] ".join(reversed(parts))

    def _outcome_of(self, observation: str, *, valid: bool) -> Outcome:
        return Outcome(
            observation,
            score=0.0,
            valid=valid,
            admissible_commands=self._commands() if self._list_commands else None,
            extra=self._extra(),
        )

    def _commands(self) -> tuple[str, ...]:
        page = self._session.page
        return (SEARCH_PLACEHOLDER, *page.clicks) if page.has_search_bar else page.clicks

    def _extra(self) -> dict[str, Any]:
        return {
            "url": self._session.state.url,
            "page": self._session.state.kind,
            "goal": self._goal.instruction_text,
            "has_search_bar": self._session.page.has_search_bar,
            "nouns": self._tasks.shop.nouns,
        }
