"""Settings of ``pz-agents teach-prior``: the lessons, the model and the optimizer."""

from collections.abc import Mapping
from typing import Any, Literal, Self

import pydantic

from pz_agents.config import Settings
from pz_envs.jericho import find_game

LESSON_GAMES = (
    *("905", "advent", "adventureland", "afflicted", "anchor", "awaken", "balances", "curses"),
    *("dragon", "enter", "gold", "huntdark", "jewel", "karn", "loose", "lostpig", "moonlit"),
    *("murdac", "night", "partyfoul", "snacktime", "spirit", "temple", "theatre", "tryst205"),
    *("weapon", "yomomma", "zenon", "zork2", "zork3"),
)
"""Games that a prior learns from. No game of the table ``priorzero`` may be among them."""

HELD_OUT_GAMES = ("deephome", "inhumane", "library", "reverb")
"""Games on which the settings were chosen. No game of the table may be among them either."""


class PriorRecipe(Settings):
    """All that decides a taught prior."""

    model: str | None = None
    """The model that gets a LoRA adapter; None trains a small Llama from random weights."""
    games: tuple[str, ...] = pydantic.Field(default=LESSON_GAMES, min_length=1)
    """Short names of the Jericho games to learn from."""
    held_out: tuple[str, ...] = HELD_OUT_GAMES
    """Games whose walkthroughs only test the prior."""
    turns: int = pydantic.Field(default=300, ge=1)
    """Most turns of a walkthrough."""
    seconds: float = pydantic.Field(default=7.0, gt=0)
    """Most CPU-seconds for a walkthrough; listing its commands takes most of them."""
    explore_steps: int = pydantic.Field(default=500, ge=0)
    """Most steps of `explore` in a game; 0 learns from walkthroughs alone."""
    explore_seconds: float = pydantic.Field(default=3.0, gt=0)
    """Most CPU-seconds of `explore` in a game."""
    seed: int = pydantic.Field(default=0, ge=0)
    """Decides the first weights and the order of the lessons."""
    epochs: float = pydantic.Field(default=4, gt=0, allow_inf_nan=False)
    """How often each lesson is read; it may be a fraction."""
    batch: int = pydantic.Field(default=16, ge=1)
    """Lessons of one update."""
    wrong_commands: int = pydantic.Field(default=12, ge=1)
    """Most wrong commands that a lesson is trained against; they are drawn anew each time."""
    learning_rate: float = pydantic.Field(default=1e-3, gt=0, allow_inf_nan=False)
    """Peak learning rate of AdamW."""
    precision: Literal["auto", "float32", "bfloat16"] = "auto"
    """Type of matrix products. bfloat16 is used only where the CPU has instructions for it."""
    lora_rank: int = pydantic.Field(default=8, ge=1)
    """Rank of the adapter."""
    lora_layers: int = pydantic.Field(default=15, ge=1)
    """How many of the last layers get the adapter; the gradient stops below them."""
    vocabulary: int = pydantic.Field(default=4096, ge=300)
    """Vocabulary size of the small Llama."""
    layers: int = pydantic.Field(default=3, ge=1)
    """Transformer layers of the small Llama."""
    width: int = pydantic.Field(default=128, ge=32, multiple_of=32)
    """Size of the small Llama's hidden state; each attention head has 32 of it."""

    @pydantic.model_validator(mode="after")
    def _check_games(self) -> Self:
        taught = {find_game(name).name for name in self.games}
        if both := sorted(taught.intersection(find_game(name).name for name in self.held_out)):
            raise ValueError(f"{', '.join(both)} is in both `games` and `held_out`; choose one")
        return self


RECIPES: Mapping[str, Mapping[str, Any]] = {
    "mini-prior": {},
    "smollm2-prior": {"model": "smollm2", "epochs": 0.7, "batch": 8, "wrong_commands": 8},
}
"""The settings of the priors that come with pz."""
