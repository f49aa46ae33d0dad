"""Engines that several workers ask at once: their calls, their batches, and their weights.

Faults of engines are in ``test_faults_ray.py``, the runtimes' contract in ``test_runtime.py``.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import engine_toy
import fleet_toy
import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents.cluster.engine import engine_model
from pz_agents.cluster.fleet import Fleet
from pz_agents.cluster.process_group import Group
from pz_agents.cluster.state_sender import StateSender
from pz_agents.errors import EngineMissing
from pz_agents.llm_rl import modes
from pz_agents.llm_rl.trainer import LanguageModelTrainer
from pz_agents.models import load_model, parse_name
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.remote import Batcher, Gate, ModelHost, SharedModel, load_files, pack_files
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.vllm import EngineSettings
from pz_agents.models.weights.adapters import add_adapter
from pz_agents.rollout import ExperienceStore
from pz_agents.runtime import LostError, Resources, connect, open_runtime
from pz_agents.training import run
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError

pytestmark = pytest.mark.timeout(600)

SMALL = Resources(cpus=0.1)


@pytest.fixture(autouse=True)
def _one_thread():
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


@pytest.fixture(scope="module")
def weights(micro) -> list[TransformersModel]:
    """Two models of one architecture whose weights differ."""
    first, second = load_model(str(micro)), load_model(str(micro))
    with torch.no_grad():
        for number, parameter in enumerate(second.network.parameters()):
            noise = torch.Generator().manual_seed(number)
            parameter += 0.3 * torch.randn(parameter.shape, generator=noise)
    return [first, second]


def requests(model: Any, seeds: range) -> list[GenerateRequest]:
    return [GenerateRequest(model.encode(f"Go {seed % 7}."), 6, seed) for seed in seeds]


def wait_for(condition: Any, seconds: float = 120.0) -> None:
    give_up = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < give_up, "waited too long"
        time.sleep(0.001)


# The runtime's part.


def test_an_object_serves_as_many_calls_at_once_as_it_was_spawned_for(runtime):
    (several,) = runtime.spawn("engine_toy:Meeting", 1, SMALL, {"count": 4}, concurrency=4)
    (single,) = runtime.spawn("engine_toy:Meeting", 1, SMALL)
    with ThreadPoolExecutor(6) as pool:
        remote = connect(several.address)
        others = [pool.submit(remote.call, "meet", timeout=120) for _ in range(2)]
        calls = [runtime.call(several, "meet", timeout=120) for _ in range(2)]
        assert [call.result() for call in calls] == [other.result() for other in others]
        remote = connect(single.address)
        told = [pool.submit(remote.call, "most", 0.02, timeout=120) for _ in range(6)]
        assert {each.result() for each in told} == {1}


def test_how_long_a_call_has_been_served_is_told_beside_it(runtime):
    (handle,) = runtime.spawn("engine_toy:Meeting", 1, SMALL)
    assert runtime.busy(handle).result() == 0.0
    call = runtime.call(handle, "most", 3600, timeout=3600)
    ages = [runtime.busy(handle).result()]
    while ages[-1] < 0.05:
        ages.append(runtime.busy(handle).result())
    assert ages == sorted(ages)
    assert not call.done()


# The engine's part.


def test_requests_that_come_while_a_batch_is_sampled_are_the_next_batch(micro, weights):
    class Held(TransformersModel):
        def generate(self, requests):
            sizes.append(len(requests))
            entered.set()
            assert go.wait(60)
            return super().generate(requests)

    sizes: list[int] = []
    entered, go = threading.Event(), threading.Event()
    model = Held(micro)
    batcher = Batcher(model)
    asked = [requests(model, range(start, start + 2)) for start in (0, 2, 4)]
    with ThreadPoolExecutor(3) as pool:
        answers = [pool.submit(batcher.generate, asked[0])]
        assert entered.wait(60)
        answers += [pool.submit(batcher.generate, each) for each in asked[1:]]
        wait_for(lambda: batcher._waiting.qsize() == 4)
        go.set()
        found = [each.result() for each in answers]
    assert sizes == [2, 4]
    for each, expected in zip(found, map(weights[0].generate, asked), strict=True):
        for one, two in zip(each, expected, strict=True):
            assert one.token_ids.tolist() == two.token_ids.tolist()
            assert abs(one.log_probs - two.log_probs).max() < 1e-5


def test_who_changes_something_waits_for_its_users_and_goes_before_later_ones():
    gate, order = Gate(), []

    def change() -> None:
        with gate.changing():
            order.append("change")

    def use() -> None:
        with gate.using():
            order.append("use")

    changer, later = threading.Thread(target=change), threading.Thread(target=use)
    with gate.using():
        use_beside = threading.Thread(target=use)
        use_beside.start()
        use_beside.join(60)
        changer.start()
        wait_for(lambda: gate._changes, 10.0)
        later.start()
        later.join(0.1)
        assert order == ["use"]
    changer.join(60)
    later.join(60)
    assert order == ["use", "change", "use"]


def test_every_answer_is_wholly_of_the_version_it_names_while_weights_change(micro, weights):
    host = ModelHost(str(micro))
    packed = [pack_files(model.network.save_pretrained) for model in weights]
    asked = requests(weights[0], range(4))
    expected = [[each.token_ids.tolist() for each in model.generate(asked)] for model in weights]
    assert expected[0] != expected[1]
    prefix, candidate = asked[0].prompt_ids, weights[0].encode("ab")
    scores = [model.score(prefix, [candidate])[0] for model in weights]
    host.load(packed[0], 0)
    over = threading.Event()

    def ask() -> list[int]:
        model, seen = SharedModel(engine_toy.Here(host)), []
        last = False
        while not last:
            last = over.is_set() and len(seen) >= 2  # one is asked after the last weights came
            answers = model.generate(asked)
            (version,) = {answer.version for answer in answers}
            assert [answer.token_ids.tolist() for answer in answers] == expected[version % 2]
            seen.append(version)
        return seen

    def score() -> None:
        model = SharedModel(engine_toy.Here(host))
        while not over.is_set():
            (found,) = model.score(prefix, [candidate])
            assert min(abs(found - each).max() for each in scores) < 1e-5

    with ThreadPoolExecutor(4) as pool:
        asking = [pool.submit(ask) for _ in range(3)]
        scoring = pool.submit(score)
        try:
            for version in range(1, 7):
                host.load(packed[version % 2], version)
        finally:
            over.set()
        scoring.result()
        for each in asking:
            seen = each.result()
            assert seen == sorted(seen)
            assert seen[-1] == 6


# Whole runs.

GROUPS, ATTEMPTS = 3, 4


def settings(model: Path | str, **changes: Any) -> TrainSettings:
    given = {
        "env": "fleet_toy:ParityEnv",
        "model": str(model),
        "steps": 2,
        "groups_per_step": GROUPS,
        "group_size": ATTEMPTS,
        "learning_rate": 1e-3,
        "max_new_tokens": 6,
        "max_turns": 4,
        "save_every": 2,
        "eval_episodes": 5,
        "resources": {"worker": {"cpus": 0.1}, "engine": {"cpus": 0.1}},
        **changes,
    }
    return TrainSettings(**given)


@pytest.fixture(scope="module")
def in_turn(micro, tmp_path_factory) -> Path:
    """A run of one process."""
    folder = tmp_path_factory.mktemp("in-turn")
    modes.train_both(settings(micro), folder)
    return folder


def played(folder: Path) -> dict[Any, Any]:
    """What was played in a run, but for log-probs, which other batches round differently."""
    with ExperienceStore(folder / "experience.db") as store:
        return {
            item.key: [
                (
                    step.observation,
                    step.action,
                    step.reward,
                    step.sample.token_ids.tolist(),
                    step.sample.version,
                )
                for step in item.steps
            ]
            for item in store.trajectories()
        }


@pytest.mark.sweep_all_but("local")
@pytest.mark.slow
def test_one_engine_of_three_workers_samples_what_one_process_samples(
    runtime_name, micro, in_turn, tmp_path, monkeypatch, caplog
):
    monkeypatch.delattr(TransformersModel, "generate")  # this process samples nothing
    chosen = settings(micro, runtime=runtime_name, workers=3, engines=1, weights="group")
    modes.train_both(chosen, tmp_path / "run")
    assert "files" not in caplog.text
    last, expected = (
        read_metrics(path / "metrics.jsonl")[-1] for path in (tmp_path / "run", in_turn)
    )
    assert last["eval_episodes"] == 5
    assert all(last[name] == expected[name] for name in expected if name.startswith("eval_"))
    assert played(tmp_path / "run") == played(in_turn)
    assert fleet_toy.weights_apart(tmp_path / "run", in_turn) < 1e-5


@pytest.mark.slow
def test_a_run_that_plays_ahead_goes_back_to_its_checkpoint_by_itself(micro, tmp_path):
    chosen = settings(micro, engines=1, max_staleness=1, steps=5, save_every=3, eval_every=3)
    seen = []

    class Watched(Fleet):
        def reset(self) -> None:
            assert bool(self.running) == bool(seen), "a batch is played ahead"
            super().reset()
            assert not self.running
            if seen:
                with pytest.raises(LostError, match="version 0 of the weights was asked for"):
                    connect(self.handles[-1].address).call("require", 0)

    def lose_a_rank(trainer: Any, step: int, learn: Any = LanguageModelTrainer.learn) -> Any:
        if seen == [1, 2]:
            seen.append("lost")
            raise LostError("learner rank 1 died")
        seen.append(step)
        return learn(trainer, step)

    with (
        contextlib.closing(open_runtime("local")) as runtime,
        pytest.MonkeyPatch.context() as patch,
    ):
        # Without that rank's shards no checkpoint can be written.
        patch.setattr(LanguageModelTrainer, "undo_step", lambda self: False)
        patch.setattr(LanguageModelTrainer, "learn", lose_a_rank)
        run.train(chosen, tmp_path, fleet=Watched(chosen, runtime))
    assert seen == [1, 2, "lost", 1, 2, 3, 4, 5]
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert lines[0]["staleness"] == 0
    assert all(0 <= line["staleness"] <= 1 and not line["stale_groups"] for line in lines)
    assert [line.get("eval_episodes") for line in lines] == [None, None, 5, None, 5]
    batches = sorted({int(key[len("batch") :].partition("/")[0]) for key in played(tmp_path)})
    assert batches[:5] == list(range(batches[0], batches[0] + 5)), "an evaluation loses no batch"


# Which backend.


@pytest.mark.parametrize(
    ("build", "resources", "changes", "expected"),
    [
        ("", Resources(gpus=1), {}, "vLLM is not installed. Install it: .*pip install"),
        ("gpu", Resources(), {}, "needs a GPU"),
        ("gpu", Resources(gpus=1), {}, 0.85),
        ("gpu", Resources(devices=("3",)), {"colocate_all": True}, 0.425),
        ("gpu", Resources(gpus=0.5), {"colocate_all": True, "engine_memory": 0.6}, 0.6),
        ("cpu", Resources(), {}, 0.85),
    ],
)
def test_engines_are_vllm_where_it_can_run(
    build, resources, changes, expected, monkeypatch, caplog
):
    caplog.set_level("INFO", "pz_agents")
    monkeypatch.setattr("pz_agents.models.vllm.available", lambda: bool(build))
    monkeypatch.setattr("pz_agents.models.vllm.runs_on_cpu", lambda: build == "cpu")
    model = engine_model(settings("tiny", engines=1, **changes), "tiny", resources)
    (line,) = caplog.messages
    if isinstance(expected, float):
        assert "sample with vLLM" in line
        options = EngineSettings(required=True, memory=expected, sleeps="colocate_all" in changes)
        assert parse_name(model, EngineSettings) == ("tiny", options)
        return
    assert model == "tiny"
    assert "sample with transformers" in line
    with pytest.raises(EngineMissing, match=expected):
        engine_model(settings("tiny", engines=1, vllm_required=True), "tiny", resources)


def test_who_asks_for_vllm_without_engines_is_told_of_them(tmp_path):
    with pytest.raises(ConfigError, match="about `engines`, and there are none"):
        settings("tiny", vllm_required=True)
    for engines in (0, 1):
        with pytest.raises(ConfigError, match="set `engines`: they sample with vLLM"):
            modes.train_both(settings("vllm:tiny", engines=engines), tmp_path)


# Weights through a group.


def test_a_tensor_larger_than_a_packet_travels_in_parts(monkeypatch):
    class Measured(Group):
        def _send(self, tensor):
            sizes.append(tensor.nbytes)
            super()._send(tensor)

    for module in ("process_group", "packets"):
        monkeypatch.setattr(f"pz_agents.cluster.{module}.PACKET", 50)
    sizes: list[int] = []
    sent = [torch.tensor(7), torch.randn(9, 11).T, torch.randn(3).bfloat16(), torch.randn(2)]
    with socket.create_server(("127.0.0.1", 0)) as meeting, ThreadPoolExecutor(1) as pool:
        joined = pool.submit(Measured, 1, 2, *meeting.getsockname(), "gloo", 60.0)
        group = Measured(0, 2, "127.0.0.1", meeting, "gloo", 60.0)
        arrived = [tensor.new_empty(tensor.shape) for tensor in sent]
        receiving = pool.submit(joined.result().receive_into, arrived)
        group.send(sent)
        receiving.result()
        torch.testing.assert_close(arrived, sent, atol=0, rtol=0)
    assert max(sizes) == 50


def test_a_member_that_fails_ends_the_wait_in_a_first_broadcast_that_blocks(monkeypatch):
    entered, over = threading.Event(), threading.Event()

    class Connecting:
        """Blocks in its first operation, as NCCL does until all members have come."""

        def broadcast(self, *arguments):
            entered.set()
            over.wait(120)

    def watch(error):
        if entered.is_set():
            raise LostError("engine-0 died")

    monkeypatch.setattr("pz_agents.cluster.process_group._process_group", lambda *_: Connecting())
    group = Group(0, 2, "127.0.0.1", socket.create_server(("127.0.0.1", 0)), "gloo", 60.0, watch)
    with pytest.raises(LostError, match="engine-0 died"):
        group.send([torch.ones(2)])
    over.set()


@pytest.mark.slow
def test_ranks_and_an_engine_go_on_from_a_checkpoint_and_move_no_weights_through_the_run(
    micro, in_turn, tmp_path, monkeypatch, caplog
):
    for method in ("gather", "scatter"):
        monkeypatch.delattr(f"pz_agents.learner.ranks.Team.{method}")
    chosen = settings(micro, engines=1, learner_ranks=2, save_every=1)
    with contextlib.closing(open_runtime("local")) as runtime:
        fleet = Fleet(chosen, runtime)
        for steps in (1, 2):
            run.train(chosen.model_copy(update={"steps": steps}), tmp_path, fleet=fleet)
    assert "files" not in caplog.text
    assert played(tmp_path) == played(in_turn)
    assert fleet_toy.weights_apart(tmp_path, in_turn) < 1e-5


@pytest.mark.sweep_all_but("ray")
@pytest.mark.slow
def test_every_bit_arrives_whatever_happens_to_the_engines(
    runtime, runtime_name, micro, weights, monkeypatch, caplog
):
    """On Ray the weights go through a group, as between machines; else through shared memory."""
    if runtime_name == "ray":
        monkeypatch.setattr("pz_agents.cluster.shared_weights.SHARED_MEMORY", "/absent")
    monkeypatch.setattr("pz_agents.cluster.fleet.WORKER", "engine_toy:Idle")
    monkeypatch.setattr("pz_agents.cluster.engine_pool.ENGINE", "fleet_toy:Told")
    fleet = Fleet(settings(micro, runtime=runtime_name, engines=2, weights="group"), runtime)
    engines = fleet.handles[2:]
    adapted = load_model(str(micro))
    add_adapter(adapted.network, 2, seed=0)
    with torch.no_grad():
        for name, parameter in adapted.network.named_parameters():
            if "lora_B" in name:
                parameter += 0.1
    from_files = load_model(str(micro))
    load_files(from_files, pack_files(adapted.network.save_pretrained))
    digests = [fleet_toy.checksum(model.network) for model in (*weights, from_files)]
    assert len(set(digests)) == 3

    sender = StateSender(None)

    def publish(model: Any, version: int) -> None:
        sender.network = model.network
        broadcasts = None if model is adapted else sender  # an adapter goes as files
        fleet.publish(model.network.save_pretrained, version, version, broadcasts)

    def told(version: int) -> list[list[Any]]:
        give_up = time.monotonic() + 120
        while True:
            fleet.finished(0.0)
            with contextlib.suppress(LostError):
                found = [connect(each.address).call("told", timeout=60) for each in engines]
                if {version} == {each[0] for each in found}:
                    return found
            assert time.monotonic() < give_up, "the weights do not come"
            time.sleep(0.05)

    publish(weights[0], 1)
    assert told(1) == [[1, digests[0], 1, 0]] * 2
    publish(adapted, 2)
    assert told(2) == [[2, digests[2], 1, 1]] * 2
    os.kill(runtime.pid(engines[0]), signal.SIGKILL)
    while not fleet.replaced:
        fleet.finished(0.0)
    assert told(2) == [[2, digests[2], 0, 1], [2, digests[2], 1, 1]]
    publish(weights[1], 3)
    assert told(3) == [[3, digests[1], 1, 1], [3, digests[1], 2, 1]]
    assert "files" not in caplog.text
    publish(weights[0], 4)
    assert [each[:2] for each in told(4)] == [[4, digests[0]]] * 2
    assert "files" in caplog.text
    publish(weights[1], 5)
    assert [each[:2] for each in told(5)] == [[5, digests[1]]] * 2
    assert fleet.replaced == 2
    publish(weights[0], 6)
    assert [each[:2] for each in told(6)] == [[6, digests[0]]] * 2
    fleet.close()


@pytest.mark.gpu
def test_tensors_arrive_over_nccl():
    if torch.cuda.device_count() < 2 or not torch.distributed.is_nccl_available():
        pytest.skip("needs two GPUs")
    sent = [torch.arange(1000.0, device="cuda"), torch.ones(3, 5, device="cuda")]
    with contextlib.closing(open_runtime("local")) as runtime:
        (member,) = runtime.spawn("engine_toy:Member", 1)
        meeting = socket.create_server((runtime.host(), 0))
        place = [runtime.host(), meeting.getsockname()[1], "nccl"]
        call = runtime.call(member, "receive", *place, [list(each.shape) for each in sent])
        group = Group(0, 2, runtime.host(), meeting, "nccl", 120.0)
        group.send(sent)
        assert call.result() == [float(each.sum()) for each in sent]
        group.close()
