"""The settings' sections `exploring`, `frontier`, `tasks` and `improve`."""

from pydantic import Field

from pz_agents.config import Settings


class ExploreSettings(Settings):
    """How episodes go back to recorded states and explore from there."""

    patience: int = Field(default=40, ge=1)
    """An episode ends after so many turns in a row without a reward or a novel first try."""

    improve_share: float = Field(default=0.5, ge=0, le=1)
    """Highest chance that an episode adds a known reward to the best path; and, if it does not,
    that it shortens or confirms that path."""

    undo_weight: float = Field(default=1.0, gt=0, le=1)
    """Factor on the novelty of the way back (`south` after `north`), and of commands that drop,
    put, throw, close or turn off a thing."""

    direct_returns: bool = False
    """The first go-back to a state leaves out the detours for rewards, if that saves a quarter of
    its turns. False: only where the recorded path leaves no turns to explore."""

    grow_to: int = Field(default=0, ge=0)
    """A training episode may go beyond `max_turns`, up to this turn. The limit of evaluation and
    of the stored policy then grows too, to 50 turns beyond the best path."""

    ignore_counters: bool | None = None
    """Where a place is the whole text, leave out numbers that change with every command, such as a
    move counter. It harms a game in which such a number names the place, as a floor's does.
    None: only with `adventure_rules`."""

    adventure_rules: bool = False
    """Rules of thumb for text adventures: open doors again, revisit places after a deed, bring
    treasures to where they score, drop unused things, and plan anew where an edited path fails."""

    stall_turns: int = Field(default=0, ge=0)
    """After so many turns without a new best score, search the rooms of a Jericho game for commands
    that its lists have left out. 0: never."""


class FrontierSettings(ExploreSettings):
    """How episodes go back and explore, and what the networks do beside the graph."""

    search_share: float = Field(default=0.1, ge=0, le=1)
    """Share of episodes in which the search plays after the go-back. It also plays every episode
    whose first state is new."""

    best_share: float = Field(default=0.6, ge=0, lt=1)
    """Share of every batch that comes from the best episodes, which the policy imitates."""

    prior_power: float = Field(default=0.5, ge=0)
    """At first, an untried command's novelty is multiplied by its probability under the language
    model, relative to uniform, to this power. The factor then follows what such commands find."""


class ExploringSettings(ExploreSettings):
    """What a graph of the recorded turns adds to the training of the tree search."""

    returns: bool = True
    """Go-back: episodes first replay the path to a promising state. False: the search plays every
    turn."""

    novelty: bool = True
    """The root's noise and a bonus favour novel commands. False: symmetric Dirichlet noise."""

    backups: bool = True
    """Value and policy targets come from value iteration on the graph. False: from n-step returns
    and the search's visits."""

    best_share: float = Field(default=0.5, ge=0, lt=1)
    """Share of every batch that comes from the best episodes, which the policy imitates."""

    bonus: float = Field(default=0.5, ge=0, allow_inf_nan=False)
    """The most novel command's bonus, in units of `search.value_floor` + 0.2 |root value|."""

    new_best_updates: int = Field(default=45, ge=0)
    """Further updates in a step that has changed a best episode, so that the policy learns it."""

    fit_updates: int = Field(default=0, ge=0)
    """Most further updates in a step, taken until the network plays every turn of the best
    episodes. Their turns are then drawn by their errors. 0: none, and they are drawn uniformly."""

    safe_ending: bool = False
    """Where a death costs points, the imitated episodes go on after their last reward, into a
    recorded loop that has lost none."""

    stops_at_best: bool = False
    """In Jericho, a held-out episode stops once it has the score of the best training episode, as
    `go-explore` does. False: it plays on to its limit, and may lose points."""

    prior_power: float = Field(default=1.0, ge=0, le=8)
    """A command's novelty is multiplied by its probability under the language model to this
    power."""


class TaskSettings(Settings):
    """How far the search looks ahead, and how much it may change the policy."""

    depth: int = Field(default=2, ge=0, le=4)
    """Most turns that the search looks ahead. 0: the same network trains and plays without it."""

    max_gain: float = Field(default=2.0, gt=0, allow_inf_nan=False)
    """Most nats by which the search raises or lowers a command's logit."""

    value_per_nat: float = Field(default=0.15, gt=0, allow_inf_nan=False)
    """The advantage that is worth one nat, in standard deviations of the return."""

    goal_bonus: float = Field(default=0.0, allow_inf_nan=False)
    """A control: nats added to the prior's score for each word of the instruction in a command."""

    repeat_penalty: float = Field(default=0.0, allow_inf_nan=False)
    """A control: nats taken from the prior's score for each time that a command was played."""


class ImproveSettings(Settings):
    """How the root of `root.mode=improve` improves on its prior."""

    temperature: float = Field(default=0.15, gt=0, allow_inf_nan=False)
    """The advantage that is worth one nat, in standard deviations of the observed advantages."""

    collect_power: float = Field(default=0.5, ge=0, allow_inf_nan=False)
    """The factor on the advantages in training episodes, which sample their commands."""

    prior_floor: float = Field(default=1e-4, gt=0, lt=1)
    """The least probability that the prior gives a command."""

    unguided_share: float = Field(default=0.05, ge=0, le=0.5)
    """The least share of training episodes that ignore the prior. It grows to a half while the
    others do no better. 0: there are none, and the prior keeps its weight."""

    head: bool = True
    """Whether the root may follow the advantage head."""

    tree: bool = True
    """Whether the root may follow the Q-values of MCTS."""

    tree_share: float = Field(default=1.0, gt=0, le=1)
    """While the tree has no trust, the share of training episodes that are searched, so that it can
    earn some. Below 1, held-out episodes are then not searched. A `root_policy` or `targets` that
    may read the visits keeps the search in all."""

    win_bonus: float = Field(default=0.0, ge=0, allow_inf_nan=False)
    """For the heads, a won episode's last turn pays its positive return so many more times, and all
    rewards are divided by 1 + this. Where partial credit is noisy, wins are a clearer signal."""

    quotes: bool = False
    """Whether the heads also read if a command is new in the episode, and all after its first word
    is a phrase of the instruction."""

    gae_lambda: float = Field(default=0.8, ge=0, le=1)
    """GAE's lambda for the observed advantages."""

    window: int = Field(default=4096, ge=1)
    """The heads and the trust are fitted to the episodes of so many recent turns."""

    width: int = Field(default=128, ge=16, le=1024)
    """Wider hidden states and vectors are projected to this width."""
