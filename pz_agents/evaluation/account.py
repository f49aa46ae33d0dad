"""The bill of ``pz-agents eval``, which has no folder of its own.

Until an evaluation has ended, its bill and its replies lie beside the paid replies, under a hash of
what it plays. So the same command goes on after a stop, and its limit covers the earlier calls.
"""

import contextlib
import hashlib
import json
import os
import shutil
from collections.abc import Callable, Iterator, Sequence

from pz_agents.models.paid_replies import ask_anew, find_replies_folder
from pz_agents.models.prices import parse_price
from pz_agents.models.transport import drop_transport
from pz_agents.training.spending import (
    check_no_refusal,
    explain_limit,
    forget_refusal,
    forget_replies,
    meter_run,
    read_bill,
)


@contextlib.contextmanager
def meter_evaluation(
    played: object,
    max_usd: float | None,
    prices: Sequence[str],
    report: Callable[[str], None],
    *,
    fresh: bool,
) -> Iterator[None]:
    """Hold the API models that are loaded in the block to ``max_usd``.

    Args:
        played: plain values that say who plays what, without the number of episodes.
        max_usd: what this and the earlier, stopped calls may bill together.
        prices: as for ``--price``.
        report: is given the bill.
        fresh: no kept reply is used.
    """
    text = json.dumps([os.getcwd(), drop_transport(played)], sort_keys=True, default=str)
    folder = find_replies_folder() / "evaluations" / hashlib.sha256(text.encode()).hexdigest()[:16]
    if os.path.isdir(folder):
        forget_refusal(folder)
    if fresh:
        forget_replies(folder)
        ask_anew(folder)
    try:
        with meter_run(folder, max_usd, dict(map(parse_price, prices)), keeps_limit=False):
            with explain_limit(folder):
                yield
            check_no_refusal(folder)
    finally:
        if (bill := read_bill(folder)).models or prices:
            report(f"API total: {bill.describe()}{'; --fresh asks anew' * bool(bill.reused)}")
    shutil.rmtree(folder, ignore_errors=True)
