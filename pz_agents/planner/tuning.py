"""The planner's numbers, in one block. A 0 or `false` switches a mechanism off, for ablations.

Switched off in turn, five lost points in each of three seeds: `kept_graph`, `balance_decisions`,
`policy_loss`, `board_features` and `chance_weight`. `trace` helped in one game and harmed in two.
Three showed no gain, and have other uses: `revealed_tokens` keeps a map or a recipe in memory, a
prior scales `optimism`, and stored planners were trained with `equations`.
"""

from typing import Annotated

from pydantic import Field

from pz_agents.config import Settings

_Share = Annotated[float, Field(ge=0, le=1)]
_Weight = Annotated[float, Field(ge=0, allow_inf_nan=False)]


class Tuning(Settings):
    """The numbers of the planner's mechanisms. The defaults are meant for every game."""

    epsilon: _Share = 0.15
    """The highest mean ε of ε-greedy exploration. An episode draws its own, up to twice as much."""

    random_turns: _Weight = 0.7
    """In long episodes, ε is lowered to give this many random commands an episode."""

    temperature: _Weight = 0.1
    """Of the softmax that other training commands are drawn from, relative to the scores' range."""

    ignore_losses: bool = True
    """While wins and gains are rare, training does not avoid losses, so punished tries go on.
    It also switches on the mechanisms for costly looks (``looks.py``)."""

    repeat_penalty: _Weight = 0.5
    """Taken from a command's score for each time it was played in this observation without gain."""

    repeat_penalty_with_memory: _Weight = 0.03
    """The same with memory, in a game where a repeated command may have another result."""

    refusal_penalty: _Weight = 5.0
    """Taken from the score of a command that the game has just called invalid. Unless this is
    0, an invalid command also earns nothing, so that forfeiting for partial credit does not pay."""

    min_horizon: float = Field(default=10, gt=1, allow_inf_nan=False)
    """The discount is 1 - 1 / horizon, and the horizon is at least this."""

    horizon_factor: _Weight = 1.5
    """The horizon, as a multiple of the median turn of an episode's last gain."""

    trace: _Share = 0.85
    """λ of the Q*(λ) returns, to the power of the mean episode length."""

    least_gap: _Share = 0.15
    """These returns are corrected for a command only if its Q-value is this far below the best, as
    a share of the range. 0: for every command, which overestimates where the values are noisy."""

    balance_decisions: bool = True
    """With memory, a state is sampled less often the more its admissible commands recur."""

    reward_loss: _Weight = 1.0
    """Scale of the auxiliary loss that predicts immediate rewards, with memory."""

    policy_loss: _Weight = 0.5
    """Scale of the policy head's loss."""

    policy_weight: _Weight = 0.5
    """Weight of the policy's log-probability in a command's score, unless a plan decides."""

    policy_in_search: _Share = 0.5
    """The share of `optimism` that is handed out by the policy, as in PUCT."""

    optimism: _Weight = 0.1
    """Added to the value of a command that the search has not tried, as a share of the range."""

    confidence: _Share = 0.9
    """The least probability of a prediction that the search takes as certain."""

    withhold_defeats: bool = True
    """Training does not believe a predicted defeat, so that a wrong one gets corrected."""

    imagined_steps: int = Field(default=4, ge=0)
    """Training steps for which the search's values stay targets of the critic, as in Dyna."""

    chance_weight: _Share = 0.5
    """On a board with chance or an opponent, the weight of the expected value under the model
    against the critic's Q-value. 0: such games are played with memory, without search."""

    drop_messages: bool = True
    """Whether messages beside a board are left out once they have been found to tell nothing."""

    board_features: bool = True
    """With chance, whether the networks read runs of equal cells and a command's column."""

    equations: bool = True
    """Whether a number is marked if it is the sum or the product of two others."""

    known_commands: int = Field(default=512, ge=0)
    """Most commands that are kept to be offered in imagined states whose text has their words."""

    kept_graph: bool = True
    """Whether a game with one start and no chance is searched in the graph of all its episodes."""

    recurring_states: int = Field(default=0, ge=0)
    """Most states of the kept graph in a game with many starts, whose states recur. The trained
    agent follows the graph where that knows a win. 0: only a fixed game has a kept graph."""

    vary_arguments: _Share = 0.0
    """The share of training episodes that try other arguments with the verbs that they choose. It
    falls to 0 with the share of defeats."""

    revealed_tokens: int = Field(default=192, ge=0)
    """The room in memory for text that a command revealed, such as a recipe or a map."""

    count_tries: bool = True
    """With memory, whether the critic and the repeat penalty count tries by set of admissible
    commands."""

    drop_partial_credit: bool = True
    """Whether a defeat earns nothing, once the replay has wins and shows that an early defeat pays.
    Switch it off where stopping early for a part of the score can be the best play."""


PLAIN_TUNING = {
    **dict.fromkeys(("refusal_penalty", "policy_loss", "chance_weight", "least_gap"), 0.0),
    **dict.fromkeys(("drop_messages", "board_features", "kept_graph", "count_tries"), False),
    **dict.fromkeys(("known_commands", "revealed_tokens"), 0),
    "drop_partial_credit": False,
}
"""What a planner whose file says `is_plain` plays and learns with: it was trained with no more."""
