"""Writes a plan for a terminal."""

import importlib.util
from collections.abc import Iterator

from pz_agents.learner.memory.footprint import size_text
from pz_agents.learner.memory.plan import Plan
from pz_agents.learner.memory.remedies import describe_remedy


def plan_text(plan: Plan) -> str:
    """Return the plan for a terminal."""
    settings, machine = plan.settings, plan.machine
    usable = f", of which tensors may take {size_text(machine.usable)} each" if plan.gpus else ""
    lines = [f"{settings.model}, {plan.shape.parameters:,} parameters, on {machine}{usable}"]
    tables = {
        f"learner ({plan.ranks} x), {plan.tokens:,} tokens": plan.learner,
        f"engine ({settings.engines} x)": plan.engine,
        "first GPU, while it plays": plan.playing,
    }
    rows: list[tuple[str, int]] = []
    for title, parts in tables.items():
        if parts:
            rows.append((title, sum(parts.values())))
            rows += [(f"  {name}", size) for name, size in parts.items()]
    rows += [("host memory", plan.host_bytes), ("disk", plan.disk_bytes)]
    rows.append(("  one checkpoint", plan.checkpoint_bytes))
    rows.append(("disk for experience.db", plan.experience_bytes))
    lines += [f"{name:<32}{size_text(size):>10}" for name, size in rows if size]
    lines.append(f"Sampler: {_describe_sampler(plan)}.")
    if plan.gpus and plan.fits:
        most = min(plan.longest_row, max(plan.shape.context, plan.row))
        lines.append(
            f"Rows of up to {most:,} tokens fit; the longest episode has about {plan.row:,}."
        )
        if plan.recomputes:
            lines.append("Activations are recomputed, which takes about a third more time.")
        if not plan.fits_every_row:
            lines.append(f"Longer rows are cut. {describe_remedy(plan)}")
        lines += _list_warnings(plan)
    return "\n".join(lines)


def name_sampler(plan: Plan) -> str:
    """Return `vLLM` or `pz`. A machine that is only described is taken to have vLLM."""
    has_vllm = not plan.machine.host_bytes or importlib.util.find_spec("vllm") is not None
    return "vLLM" if plan.settings.engines and has_vllm else "pz"


def _describe_sampler(plan: Plan) -> str:
    engines = plan.settings.engines
    where = f"in {engines} engine{'s' * (engines > 1)}"
    if name_sampler(plan) == "vLLM":
        return f"vLLM, {where}; pz's own where vLLM is not installed"
    if engines:
        return f"pz's own, {where}, as vLLM is not installed"
    return f"pz's own, on the {'GPU' if plan.gpus else 'CPU'}"


def _list_warnings(plan: Plan) -> Iterator[str]:
    """Yield what may slow down or stop a run that can start."""
    if not plan.fits_playing:
        fix = "Lower `engine_memory`" if "engine" in plan.playing else "Take a smaller model"
        yield f"The first GPU may run out of memory while it plays long episodes. {fix}."
    if plan.cached_share < 1:
        yield (
            f"The KV cache holds {plan.cached_share:.0%} of the live episodes at their "
            "longest, so prompts may be read again. Lower `slots`."
        )
    first, count = plan.gpus, plan.machine.gpus
    if first < count:
        idle = f"GPU {first} stays" if first == count - 1 else f"GPUs {first} to {count - 1} stay"
        yield f"{idle} idle. `learner_ranks` and `engines` say how many a run takes."
