"""Engines over vLLM: a fleet's, with several callers at once, and priorzero-ppo's by a learner."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from engine_toy import Here
from tiny_training import WarmupRecipe, build_tiny

from pz_agents.cluster.engine import Engine
from pz_agents.cluster.process_group import Group
from pz_agents.models import Completion, GenerateRequest, load_model
from pz_agents.models.remote import SharedModel, pack_files
from pz_agents.models.weights.adapters import merged_state


def tokens(answers: list[Completion]) -> list[list[int]]:
    return [answer.token_ids.tolist() for answer in answers]


def test_callers_share_a_vllm_engine_whose_weights_come_as_files_and_through_a_group(
    tmp_path: Path,
) -> None:
    build_tiny(tmp_path / "tiny", recipe=WarmupRecipe(steps=1, puzzles_a_step=4, games_a_step=1))
    build_tiny(tmp_path / "other", recipe=WarmupRecipe(steps=1, puzzles_a_step=4, seed=1))
    models: list[Any] = [load_model(str(tmp_path / name)) for name in ("tiny", "other")]
    packed = [pack_files(model.save) for model in models]
    prompt = models[0].encode("You are in a kitchen.")
    asked = [GenerateRequest(prompt, 8, seed) for seed in range(3)]
    engine = Engine(f"vllm:{tmp_path / 'tiny'}?required=true")
    model = SharedModel(Here(engine))
    expected = []
    for version in (0, 1):
        engine.load(packed[version], version)
        expected.append(tokens(model.generate(asked)))
    assert expected[0] != expected[1]

    with socket.create_server(("127.0.0.1", 0)) as meeting, ThreadPoolExecutor(5) as pool:
        place = ["127.0.0.1", meeting.getsockname()[1], "gloo", 120.0]
        joined = pool.submit(engine.join, 1, 2, *place)
        group = Group(0, 2, place[0], meeting, "gloo", 120.0)
        joined.result()
        over = threading.Event()

        def ask() -> list[int]:
            seen: list[int] = []
            while not over.is_set() or len(seen) < 2:
                answers = model.generate(asked)
                (version,) = {answer.version for answer in answers}
                assert tokens(answers) == expected[version % 2]
                seen.append(version)
            return seen

        asking = [pool.submit(ask) for _ in range(3)]
        try:
            for version in (2, 3, 4, 5):
                if version < 4:
                    engine.load(packed[version % 2], version)
                    continue
                state = merged_state(models[version % 2].network)
                kinds = [
                    (name, str(each.dtype).removeprefix("torch."), list(each.shape))
                    for name, each in state.items()
                ]
                received = pool.submit(engine.receive, kinds, version)
                group.send(list(state.values()))
                assert received.result() == version
        finally:
            over.set()
        seen = [each.result() for each in asking]
        assert all(each == sorted(each) and each[-1] == 5 for each in seen)
        group.close()
