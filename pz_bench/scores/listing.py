"""Whether the player of a cell was given the admissible commands."""

from typing import Literal

from pz_agents.prompting.conversation import TEMPLATES, for_family
from pz_bench.store import CellResult
from pz_envs.families import EnvRow

Listing = Literal["prompt", "agent", "no", "proposed"]

_PROPOSAL_METRICS = ("proposals/states", "collector_iter/llm_sampled_mean")


def how_listed(cell: CellResult, row: EnvRow) -> Listing:
    """Return who got the list of a game that has one; ``agent`` if pz does not know the prompt."""
    spec = cell.spec
    steps = (cell.train_metrics or {}).get("first", {}), (cell.train_metrics or {}).get("last", {})
    if any(name in metrics for metrics in steps for name in _PROPOSAL_METRICS):
        return "proposed"
    is_hidden = spec.protocol and not spec.protocol.get("list_commands")
    if is_hidden or spec.env_kwargs.get("admissible_commands") is False:
        return "no"
    if spec._has_prompt and (protocol := spec.read_protocol()):
        return "prompt" if protocol.prompt.shows_commands else "no"
    template = TEMPLATES.get(str(cell.play.get("template")))
    if template is None:
        return "agent"
    if for_family(template, row.family).lists_commands:
        return "prompt"
    return "agent" if cell.play.get("choose") else "no"
