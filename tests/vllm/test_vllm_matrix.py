"""Six cells of the R3L study on a Ray that counts 8 GPUs, with `tiny` for both models.

Ranks, vLLM engines and evaluations are real processes, on the CPU. It takes minutes.
"""

from __future__ import annotations

import itertools
import re
import shutil
from pathlib import Path

import pytest
import ray

from pz_agents.models import tiny_folder
from pz_agents.runtime._ray_start import start_local_ray
from pz_bench import cli, store

SMALL = (
    *("episodes=2", "max_turns=1", "agent_kwargs.max_new_tokens=8", "best=false"),
    *("train.steps=2", "train.groups_per_step=2", "train.group_size=2", "train.max_turns=1"),
    *("train.max_new_tokens=8", "train.eval_episodes=2", "train.vllm_required=true"),
    # Two GPUs for the smaller model and three for the larger: cells run side by side.
    *("train.engines=1", "train.workers=1"),
    *("adjust.1.train.learner_ranks=1", "adjust.2.train.learner_ranks=2"),
)
_PROCESS = re.compile(r"^(\S+ \S+) INFO starts on GPUs (\S+)$.*?^(\S+ \S+) INFO ends", re.M | re.S)


@pytest.mark.timeout(2400)
def test_six_cells_train_and_are_evaluated_with_vllm_on_gpus_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for size in ("1.5B", "7B"):
        folder = shutil.copytree(tiny_folder(), Path(f"Qwen/Qwen2.5-{size}-Instruct"))
        (folder / "size.txt").write_text(size)  # a model is known by its files
    words = ["run", "--matrix", "r3l", "--ray", "local", "--gpus", "8x80"]
    words += ["--algorithms", "grpo,opmd,r3l", "--environments", "pz/Countdown-v0"]
    start_local_ray(num_cpus=3, num_gpus=8)
    try:
        assert cli.main([*words, *(f"--set={change}" for change in SMALL)]) == 0
    finally:
        ray.shutdown()

    cells = store.load(Path("runs"))
    assert len(cells) == 6
    held = []
    for cell in cells:
        assert cell.train_metrics is not None
        assert cell.train_metrics["steps"] == 2
        assert [episode.status for episode in cell.episodes] == ["ok", "ok"]
        log = Path("runs", cell.id, "log.txt").read_text()
        assert log.count("sample with vLLM") == 2
        spans = [(start, end, set(gpus.split(","))) for start, gpus, end in _PROCESS.findall(log)]
        assert [len(gpus) for *_, gpus in spans] == [3 if "7B" in cell.spec.title else 2, 1]
        held += spans
    pairs = itertools.combinations(held, 2)
    shared = [one[2] & other[2] for one, other in pairs if one[0] < other[1] and other[0] < one[1]]
    assert shared
    assert not any(shared)
