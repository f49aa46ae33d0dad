"""What ``run`` says after cells of API models: what they cost, and why they may have scored low."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from pz_agents.models.ledger import describe_exceptions, read_reused, read_unsettled
from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import find_unused, price_of, sum_usd, without_address
from pz_agents.rollout.overlap import SLOW_AGENT
from pz_agents.sdk.changes import CHANGED, STATE_CHANGED
from pz_agents.sdk.sharing import SHARED
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.matrix import Matrix
from pz_bench.runner.allowance import api_models, list_bills
from pz_bench.runner.job import Job

_OF_AGENTS = (CHANGED, STATE_CHANGED, SHARED, SLOW_AGENT)


def list_prices(matrix: Matrix, specs: Sequence[CellSpec]) -> Iterator[str]:
    """Yield each API model's price as it was read, and a line for those that apply to no model."""
    models = {model for spec in specs for model in (spec.model, *api_models(spec)) if model}
    by_name = {without_address(model): model for spec in specs for model in api_models(spec)}
    for model in sorted(by_name):
        if price := price_of(by_name[model], matrix.prices):
            is_odd = (price.cached or 0) > price.read or price.read == 0 < price.write
            hint = ". If that is wrong, write decimals with a point: 0.4,1.6" * is_odd
            yield f"price of {model} for a million tokens: {price.describe()}{hint}"
    for model in sorted(model for model in models if not model.startswith("openai:")):
        if price := price_of(model, matrix.prices):
            yield (
                f"price of {model} for a million tokens: {price.describe()}. It is no API model; "
                "to leave it free, name only the API model in the price"
            )
    if unused := [glob for glob in find_unused(matrix.prices, models) if glob != "*"]:
        names = ", ".join(sorted(set(map(without_address, models)))) or "none"
        yield f"no model is billed at the price of {', '.join(unused)}. The models are: {names}"


def describe_spending(runs: Path, jobs: Sequence[Job], matrix: Matrix) -> Iterator[str]:
    """Yield a line on what API models have billed for ``jobs``, in this and in earlier runs."""
    billed, folders = [], []
    for job in {job.id: job for job in jobs if job.spec.trains or api_models(job.spec)}.values():
        folder = store.cell_folder(runs, job.id)
        billed += list_bills(folder, job.spec, matrix.prices)
        folders += [folder, folder / store.TRAIN]
    if billed:
        unsettled, reused = (
            sum(spending.requests for folder in folders for spending in read(folder).values())
            for read in (read_unsettled, read_reused)
        )
        total = sum_spending(spending for spending, _ in billed)
        usd = sum_usd(billed)
        cost = "(no --price)" if usd is None else f"${usd:,.4f}"
        writes = f", {total.cache_write_tokens:,} cache writes" * bool(total.cache_write_tokens)
        yield (
            f"API total: {cost} for {total.requests:,} requests, {total.prompt_tokens:,} prompt "
            f"tokens ({total.cached_tokens:,} cached{writes}), {total.sampled_tokens:,} sampled "
            f"tokens ({total.reasoning_tokens:,} reasoning){describe_exceptions(unsettled, reused)}"
        )


def list_warnings(runs: Path, jobs: Sequence[Job]) -> list[str]:
    """Return the warnings of the finished cells of API models and of users' agents, each once."""
    warnings: list[str] = []
    for job in jobs:
        if job.state == "done":
            shows_all = api_models(job.spec) or (job.spec.model and ":" in job.spec.algorithm)
            stored = store.read_cell(store.cell_folder(runs, job.id)).warnings
            warnings += [text for text in stored if shows_all or text in _OF_AGENTS]
    return list(dict.fromkeys(warnings))
