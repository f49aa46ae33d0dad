"""Settings of a run with a latent world model, in one game or several. Defaults: UniZero's."""

from typing import ClassVar, Literal, Self

import pydantic

from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.warm_start_settings import OptionalWarmStart
from pz_agents.search.mcts import PriorSettings, SearchSettings
from pz_agents.training.settings import RunSettings
from pz_agents.unizero.sections import (
    ExploringSettings,
    FrontierSettings,
    ImproveSettings,
    TaskSettings,
)
from pz_agents.worldmodel.encoders import READERS, EncoderSpec
from pz_agents.worldmodel.learner import LearnerSettings
from pz_agents.worldmodel.network import NetworkSettings
from pz_agents.worldmodel.replay import ReplaySettings
from pz_envs.errors import ConfigError

_TERMS = ("absorbing", "imagined_weight", "policy_over")
"""Settings of `learner` that add a term to UniZero's loss."""


class LatentSettings(PlaySettings):
    """What a run with a world model depends on."""

    own_algorithm: ClassVar[str] = "unizero"

    free: ClassVar[frozenset[str]] = RunSettings.free | {"device"}

    variant: Literal["plain", "adventure", "improve", "new-tasks"] = "plain"
    """Which of pz's tables the defaults come from: `adventure` for one fixed game; for new tasks
    `improve` (`new-tasks` in `unizero`) or, in `priorzero`, `text`. `plain` adds nothing to the
    paper's method; presets of a size, such as `cpu`, set it."""

    world_model: Literal["latent"] = "latent"
    """UniZero's `latent` world model. With `text`, `priorzero` takes the planner's, and has the
    settings of `priorzero-planner`."""

    warm_start: OptionalWarmStart = None
    """A prior that learns from rewards in the first steps, in place of a language model."""

    stop_early: bool = False
    """Whether a run with a warm start ends once it has stopped gaining."""

    envs: tuple[str, ...] = ()
    """Further games that the same models play and learn."""

    start_from: str = ""
    """The folder of another run, whose weights and heads this one begins with; its game may be
    another."""

    normalize_rewards: bool = False
    """Whether each game's rewards are divided by its largest return so far, so that the games of
    `envs` count alike."""

    max_env_steps: int = pydantic.Field(default=0, ge=0)
    """End the run after the step in which `env_steps` reaches this; 0: only `steps` ends it."""

    replay_ratio: float = pydantic.Field(default=0.25, gt=0)
    """World-model updates per collected turn."""

    max_updates: int = pydantic.Field(default=0, ge=0)
    """Most world-model updates a step, whatever `replay_ratio` asks for; 0: no limit."""

    wm_every: int = pydantic.Field(default=1, ge=1)
    """The world model learns every N steps, with the updates of all N."""

    off_policy: int = pydantic.Field(default=0, ge=0)
    """Collections by which episodes are delayed before they enter the replay buffer."""

    temperature: float = pydantic.Field(default=0.25, ge=0)
    """While collecting, commands are drawn from visits^(1 / temperature)."""

    text_encoder: str = ""
    """A frozen encoder of the Hugging Face kind that reads the states, by folder or hub id; empty:
    hashed n-grams, learned."""

    reader: str = "ngrams"
    """How states are read: as bags of hashed `ngrams`, or as `tokens` with their lines and columns,
    by the planner's reader. `tokens` runs on the CPU. `sentences`: by the mean of a
    `text_encoder`'s tokens, without pz's hashes of the state. `hidden`: by the hidden states of
    PriorZero's local model; as `sentences` if a `text_encoder` is named, and as `ngrams` if there
    is no such model or its weight is 0.
    `path/file.py:Name`: by an `Encoder` of yours."""

    device: str = "auto"
    """Where the world model learns and is searched: `cpu`, `cuda`, or one GPU such as `cuda:1`.
    `auto` is `cuda` where there is a GPU, for a network of at least 5 M parameters; else `cpu`."""

    network: NetworkSettings = NetworkSettings()
    """The world model's sizes."""

    learner: LearnerSettings = LearnerSettings()
    """The world model's updates and its loss."""

    replay: ReplaySettings = ReplaySettings()
    """The replay buffer."""

    search: SearchSettings = SearchSettings()
    """The tree search."""

    branching: int = pydantic.Field(default=20, ge=1)
    """Commands offered below the root, where the admissible ones are unknown."""

    root: PriorSettings = PriorSettings()
    """The prior and the noise at the search's root."""

    improve: ImproveSettings = ImproveSettings()
    """The root of `root.mode=improve`."""

    loop_penalty: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Nats that a command loses at the root, for each time that the episode has played it after the
    same observation without a gain. Above 0, the root also breaks ties at random."""

    loop_trial: bool = False
    """Whether some training episodes do without `loop_penalty`. It is dropped if their returns are
    clearly higher, as in a game in which waiting pays."""

    root_policy: str = ""
    """Your subclass of `RootPolicy`, as `path/file.py:Name`; empty: that of `root.mode`."""

    exploring: ExploringSettings | None = None
    """For one fixed game with rare rewards: go-back, novelty at the root, graph backups and
    self-imitation. None: the paper's method."""

    frontier: FrontierSettings | None = None
    """Collect by going back to promising states, and imitate the best episodes; None: the search
    plays every turn."""

    tasks: TaskSettings | None = None
    """For tasks that are new in every episode: read commands by their relations, start at the
    prior, and look ahead in place of the tree search. None: the paper's method."""

    @pydantic.model_validator(mode="after")
    def _check_tasks(self) -> Self:
        for name in ("exploring", "frontier", "search", "branching", "root_policy", "loop_penalty"):
            if self.tasks and getattr(self, name) != LatentSettings.model_fields[name].default:
                raise ConfigError(
                    f"`{name}` has no effect with `tasks`, which has its own search: see "
                    f"`tasks.depth`. Leave `{name}` out, and take the preset `tasks`"
                )
        if self.tasks and (terms := self._terms_in_use()):
            raise ConfigError(
                f"`learner.{terms[0]}` has no effect with `tasks`, which has its own loss; "
                "leave it out"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_warm_start(self) -> Self:
        for name in ("exploring", "frontier", "tasks", "overlap", "language"):
            if self.warm_start and getattr(self, name, None):
                raise ConfigError(f"`warm_start` cannot go with `{name}`. Set warm_start=none")
        if self.loop_trial and getattr(self, "overlap", False):
            raise ConfigError("`loop_trial` cannot go with `overlap`. Set loop_trial=false")
        return self

    @pydantic.model_validator(mode="after")
    def _check_exploring(self) -> Self:
        if self.loop_penalty and (self.exploring or self.frontier):
            raise ConfigError(
                "`exploring` and `frontier` count loops themselves; set loop_penalty=0"
            )
        if self.exploring and self.frontier:
            raise ConfigError("`exploring` and `frontier` are two ways to collect; leave one out")
        return self

    @pydantic.model_validator(mode="after")
    def _check_improve(self) -> Self:
        if not self.improves:
            if needing := self._needing_improve():
                raise ConfigError(
                    f"root.mode is {self.root.mode}, and only `improve` goes with "
                    f"{', '.join(needing)}. For the papers' root take the preset `cpu`; for a "
                    "control without the prior, set root.llm_prior_weight=0"
                )
            return self
        for name in ("exploring", "frontier", "tasks", "overlap", "off_policy"):
            if getattr(self, name, None):
                raise ConfigError(
                    f"root.mode=improve, which the variant `improve` sets, cannot go with "
                    f"`{name}`. Leave that out, or take the preset `cpu`"
                )
        return self

    def _needing_improve(self) -> list[str]:
        """Return the given settings that work only with `root.mode=improve`."""
        needing = {
            "reader=hidden": self.reader == "hidden",
            "`improve`": self.improve != ImproveSettings(),
        }
        return [name for name, is_set in needing.items() if is_set]

    @pydantic.model_validator(mode="after")
    def _check_reader(self) -> Self:
        if self.reader not in READERS and ":" not in self.reader:
            raise ConfigError(
                f"`reader` is {self.reader!r}; take {', '.join(READERS)} or path/file.py:Name"
            )
        if self.reader == "sentences" and not self.text_encoder:
            raise ConfigError(
                "`reader` is sentences, which needs a `text_encoder`, such as "
                "sentence-transformers/all-MiniLM-L6-v2"
            )
        others = {
            "tasks": self.tasks,
            "text_encoder": self.text_encoder,
            "device": self.device not in ("auto", "cpu"),
        }
        for name, is_set in others.items():
            if is_set and self.reader == "tokens":
                raise ConfigError(
                    f"`reader` is tokens, which cannot go with `{name}`; leave one out"
                )
        return self

    @property
    def encoder(self) -> EncoderSpec:
        """The encoder that the settings select."""
        reader = self.reader
        if reader == "hidden" and self.text_encoder:
            reader = "sentences"
        elif reader == "hidden" and not (self._has_local_model and self.root.llm_prior_weight):
            reader = "ngrams"
        return EncoderSpec(reader, self.text_encoder, self.network.text_width, self.improve.width)

    @property
    def reads_hidden_states(self) -> bool:
        """Whether the world model and the heads read the language model's hidden states."""
        return self.encoder.reader == "hidden"

    @property
    def searches_tree(self) -> bool:
        """Whether MCTS chooses the commands, and no baseline does in its place."""
        return not (self.tasks or self.frontier)

    @property
    def improves(self) -> bool:
        """Whether the root improves on its prior, in place of mixing it with the policy."""
        return self.root.mode == "improve"

    @property
    def may_skip_search(self) -> bool:
        """Whether an episode may do without a tree that has no trust."""
        return self.improve.tree_share < 1 and not self.root_policy

    @property
    def _has_local_model(self) -> bool:
        return False

    @property
    def games(self) -> tuple[str, ...]:
        """All games, each once."""
        return tuple(dict.fromkeys((self.env, *self.envs)))

    def _terms_in_use(self) -> list[str]:
        """Return those of the loss's optional terms that are on."""
        fields = LearnerSettings.model_fields
        return [name for name in _TERMS if getattr(self.learner, name) != fields[name].default]
