"""Settings of ``pz-agents pretrain``: the demonstrations, the network's size and the optimizer."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import pydantic

from pz_agents.config import Settings, parse_settings
from pz_agents.config.files import read_settings_file
from pz_agents.policy_records.play import BARE_TEMPLATE, EnvPlay, PlayRecord
from pz_envs.errors import ConfigError, did_you_mean

BUILT_IN = {path.stem: path for path in sorted(Path(__file__).parent.glob("*.toml"))}
"""The recipes that come with pz, by name."""

# The byte-level decoder would take some letters beyond ASCII for stand-ins of bytes.
_Phrase = Annotated[str, pydantic.Field(pattern=r"^[\x00-\x7f]+$")]


class Demonstrations(Settings):
    """Episodes of one environment's expert, on training tasks."""

    env: str
    """The environment's id."""
    env_kwargs: dict[str, Any] = pydantic.Field(default_factory=dict)
    """Arguments of the environment."""
    episodes: int = pydantic.Field(default=2000, ge=1)
    """How many episodes the expert plays."""
    repeats: int = pydantic.Field(default=1, ge=1)
    """How often each episode is read in one epoch."""
    max_turns: int = pydantic.Field(default=30, ge=1)
    """Most turns of an episode."""
    mistakes: float = pydantic.Field(default=0.05, ge=0, lt=1)
    """Chance of a wrong command at each turn. Wrong commands are not learned; the way back is."""
    teacher: str = ""
    """Who plays in place of the expert: `random`, `blind-search`, `random-operation`,
    `door-search`, `webshop-rule`, or a function `file.py:name` of the observation and info. Its
    info also has `expert_action`, its own `last_command`, and `rng`, a seeded numpy generator."""
    show_expert: bool = True
    """Whether the teacher gets the expert's command; else `expert_action` is None."""
    reports: float = pydantic.Field(default=0.0, ge=0, le=1)
    """Chance that a teacher's episode ends with a report for R3L. After a loss, the report blames
    a random turn and names another command of the teacher's for it."""
    rewrite: dict[str, str] = pydantic.Field(default_factory=dict)
    """Regular expression -> the command to teach in place of the expert's commands that match."""
    omit: tuple[str, ...] = ()
    """Regular expressions whose matches are cut from observations, for shorter chats."""

    @pydantic.field_validator("rewrite", "omit")
    @classmethod
    def _check_patterns(cls, patterns: Any) -> Any:
        for pattern in patterns:
            try:
                re.compile(pattern)
            except re.error as error:
                raise ValueError(f"`{pattern}` is no regular expression: {error}") from None
        return patterns


class Recipe(Settings):
    """All that decides a pretrained model."""

    demonstrations: tuple[Demonstrations, ...] = ()
    """The environments to learn from."""
    data: tuple[str, ...] = ()
    """Files of chats to learn from, in any layout that `sft` reads."""
    data_split: Literal["train", "all"] = "train"
    """`train` holds out the tenth of each file that `eval` scores; `all` learns every row."""
    arithmetic_drills: int = pydantic.Field(default=0, ge=0)
    """Equations to learn from, such as `27-4=23`: the four operations on small whole numbers."""
    eval_temperature: float = pydantic.Field(default=0.0, ge=0)
    """Temperature at which `eval` plays the model. A model that searches by sampling needs 1."""
    max_new_tokens: int | None = pydantic.Field(default=None, ge=1)
    """Reply limit with which the model plays; None: twice the longest reply that it learned."""
    trial_episodes: int = pydantic.Field(default=16, ge=0)
    """Held-out episodes of each environment, and rows of each file, that the new model plays."""
    seed: int = pydantic.Field(default=0, ge=0)
    """Decides the first weights and the order of the chats."""
    epochs: int = pydantic.Field(default=3, ge=1)
    """How often all chats are read."""
    advice: float = pydantic.Field(default=0.04, ge=0, le=1)
    """Chance that a turn comes with advice, so that the model learns to follow R3L's guidance."""
    report: Literal["short", "scored"] = "short"
    """The form of R3L's report that is taught. With `scored` the request states the reward, and a
    report can blame a later use of a command."""
    vocabulary: int = pydantic.Field(default=1024, ge=300)
    """Vocabulary size, not counting phrases."""
    phrases: pydantic.NonNegativeInt | tuple[_Phrase, ...] = 200
    """Phrases with a token of their own, such as "You arrive at": a list, or how many to find."""
    layers: int = pydantic.Field(default=5, ge=1)
    """Transformer layers."""
    width: int = pydantic.Field(default=128, ge=16)
    """Size of the hidden state."""
    heads: int = pydantic.Field(default=4, ge=1)
    """Attention heads."""
    induction: bool = False
    """Begin with an induction circuit, so that copying from the prompt is learned at once."""
    context: int = pydantic.Field(default=2048, ge=64)
    """Most tokens of a conversation."""
    batch_tokens: int = pydantic.Field(default=3072, ge=64)
    """Tokens of one update."""
    learning_rate: float = pydantic.Field(default=3e-3, gt=0)
    """Peak rate of Muon (the layers' matrices) and of AdamW (the other weights)."""
    observation_weight: float = pydantic.Field(default=0.1, ge=0)
    """Weight in the loss of an observation's token; a reply's token has 1."""
    precision: Literal["auto", "float32", "bfloat16"] = "auto"
    """Type of matrix products. bfloat16 is used only where the CPU has instructions for it."""

    def with_sources(self, env_ids: Sequence[str], files: Sequence[str]) -> Self:
        """Return the recipe with further environments and files to learn from."""
        played = (*self.demonstrations, *(Demonstrations(env=env_id) for env_id in env_ids))
        return self.model_copy(update={"demonstrations": played, "data": (*self.data, *files)})

    @pydantic.model_validator(mode="after")
    def _check_heads(self) -> Self:
        if self.width % (2 * self.heads):
            raise ValueError(f"width={self.width} must be a multiple of twice heads={self.heads}")
        if self.induction and (self.layers < 2 or self.heads % 2):
            raise ValueError("induction needs two or more layers and an even number of heads")
        return self


def read_recipe_values(name: str) -> dict[str, Any]:
    """Return the settings in a built-in recipe or in a file.

    Raises:
        ConfigError: there is no such recipe, or it cannot be read.
    """
    if name not in BUILT_IN and not Path(name).suffix:
        raise ConfigError(
            f"No recipe `{name}`.{did_you_mean(name, BUILT_IN)} Allowed: {', '.join(BUILT_IN)}, "
            "or a YAML, TOML or JSON file"
        )
    return read_settings_file(BUILT_IN.get(name) or Path(name).expanduser())


def read_recipe(name: str) -> Recipe:
    """Return a built-in recipe or that of a file; raises as ``read_recipe_values`` does."""
    return parse_settings(Recipe, read_recipe_values(name), name)


def make_record(recipe: Recipe, reply_tokens: int | None = None) -> PlayRecord:
    """Return how the recipe's model plays; ``reply_tokens`` counts if the recipe has no limit."""
    environments: dict[str, EnvPlay] = {}
    for source in recipe.demonstrations:
        kwargs = {name: value for name, value in source.env_kwargs.items() if name != "split"}
        turns = source.max_turns if "max_turns" in source.model_fields_set else None
        environments.setdefault(source.env, EnvPlay(env_kwargs=kwargs, max_turns=turns))
    return PlayRecord(
        template=BARE_TEMPLATE,
        instruction="" if recipe.data else None,
        max_new_tokens=recipe.max_new_tokens or reply_tokens,
        eval_temperature=recipe.eval_temperature,
        environments=environments,
        files={path: {} for path in recipe.data},
    )
