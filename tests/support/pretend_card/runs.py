"""Runs ``pz-agents`` on the pretended card. ``Runs`` is made in a child process; see ``Worker``."""

import contextlib
import io
import json
import logging
import os
import sys
import traceback
from pathlib import Path
from unittest import mock

from pretend_card import device, engine

ALWAYS_GPU = "PZ_ALWAYS_GPU"


class Runs:
    def install(self):
        """Make the card. It is no constructor, because that has a short time limit."""
        device.install()  # before any library asks whether there is a GPU
        import pz_agents.llm_rl.episode_trainer  # noqa: F401  TRL must not find the stand-in
        from pretend_card import threads
        from pz_agents.llm_rl import gpu_check  # before any mistake patches what it imports

        threads.install()
        os.environ[ALWAYS_GPU] = "1"
        mock.patch("pz_agents.models._gpu.has_kernels", return_value=False).start()
        mock.patch.multiple(gpu_check, LARGE_MODEL="tiny", _ROW_TOKENS=32).start()
        mock.patch("pz_agents.training.run.plot_metrics", return_value=[]).start()
        mock.patch("pz_agents.cluster.engine_pool.CHECK_SECONDS", 0.05).start()
        mock.patch("pz_agents.settings.rules.one_card.LEAST_PARAMETERS", 0).start()

    def train(self, words, folder, steps, options):
        """Train up to each of ``steps``, resuming in between, and return what happened.

        ``options`` may have ``vllm`` (arguments of ``engine.installed``), ``mistake`` (a key of
        ``MISTAKES``), ``major`` (the card's compute capability) and ``by_size`` (small networks may
        stay on the CPU, as for a user).
        """
        from pretend_card.mistakes import MISTAKES

        with contextlib.ExitStack() as stack:
            output, engines = stack.enter_context(_recording()), []
            stack.enter_context(
                mock.patch.object(device.properties, "major", options.get("major", 9))
            )
            if options.get("by_size"):
                stack.enter_context(_placing_by_size())
            if "vllm" in options:
                engines = stack.enter_context(engine.installed(**options["vllm"]))
                limit = "pz_agents.learner.engine_gap.MOST_MISMATCH_KL"  # it samples at random
                stack.enter_context(mock.patch(limit, float("inf")))
            if "mistake" in options:
                stack.enter_context(MISTAKES[options["mistake"]]())
            commands = (["train", *words, "--steps", str(n), "--out", folder] for n in steps)
            failed = any(map(_fails, commands))
        metrics = Path(folder, "metrics.jsonl")
        lines = metrics.read_text().splitlines() if metrics.exists() else []
        return {
            **vars(device.record),
            "failed": failed,
            "output": output.getvalue(),
            "metrics": [json.loads(line) for line in lines],
            "engines": [{"options": each.options, "calls": each.calls} for each in engines],
        }

    def examine(self, parts, mistakes, major=9):
        """Return the state and the text of these parts of ``doctor gpu``, and the card's faults."""
        from pretend_card.mistakes import MISTAKES
        from pz_agents.commands.doctor import examine

        with contextlib.ExitStack() as stack:
            stack.enter_context(_recording())
            stack.enter_context(_placing_by_size())
            stack.enter_context(mock.patch.object(device.properties, "major", major))
            for mistake in mistakes:
                stack.enter_context(MISTAKES[mistake]())
            findings = [[finding.state, finding.text] for finding in examine(parts)]
        return [findings, device.record.faults]

    def uses_cudnn_attention(self):
        """Return whether cuDNN's attention is on after a rank has loaded its model."""
        import torch

        from pz_agents.models import load_model
        from pz_agents.models.transformers import HOST

        torch.backends.cuda.enable_cudnn_sdp(True)
        load_model("tiny", device=HOST)
        return torch.backends.cuda.cudnn_sdp_enabled()

    def shared_types(self):
        """Return the types of a learner's weights in shared memory, by their dimensions."""
        from pz_agents.cluster.state_sender import StateSender
        from pz_agents.models import load_model

        slots = StateSender(load_model("tiny").network.float()).slots()
        return sorted({(len(shape), dtype) for _, dtype, shape, _ in slots})

    def share_prompts(self):
        """Update policy and critic on long shared prompts; return micro-batches and faults."""
        from learner_cases import prompted_rows

        from pz_agents.learner.critic import policy_and_critic
        from pz_agents.models import load_model
        from pz_agents.models._token_masks import compress_mask
        from pz_agents.training.settings import TrainSettings

        settings = TrainSettings(
            env="pz/NumberLine-v0",
            steps=1,
            algorithm="ppo",
            options={"critic_update_steps": 1},
            max_tokens_per_microbatch=400,
        )
        rows = prompted_rows(groups=1)
        rows[0].token_masks[len(rows[0].ids) - 1] = compress_mask(b"\xff" * 30)
        targets = dict.fromkeys(("values", "returns"), tuple(row.advantages for row in rows))
        with _recording():
            updaters = policy_and_critic(settings, load_model("tiny"))
            updates = [updater.take_one(updater.step_rows(rows, targets)) for updater in updaters]
        return [[update["micro_batches"] for update in updates], device.record.faults]

    def count_passes(self, shapes):
        """Score turns of ``(states, prompt tokens)``; return their passes, gaps and the faults."""
        import numpy as np
        from learner_cases import wide_network

        from pz_agents.models import load_model
        from pz_agents.models.network.candidates import score_whole

        model, rng = load_model("tiny"), np.random.default_rng(0)
        model.network = wide_network("qwen2", model.vocabulary).to("cuda")
        passes, gaps = [], []
        commands = list(rng.integers(9, 99, (3, 3), np.int32))
        model.score(commands[0], commands)
        runner = model._sampler.runner
        with _recording():
            for shape in shapes:
                requests = [(ids, commands) for ids in rng.integers(9, 99, shape, np.int32)]
                with mock.patch.object(runner, "run_body", side_effect=runner.run_body) as forward:
                    *_, last = model.read_hidden_states(requests)
                    passes.append(forward.call_count)
                    forward.reset_mock()
                    scores = model.score_batch(requests)
                    passes.append(forward.call_count)
                single = np.array(score_whole(model.network, *requests[-1]))
                gaps.append(float(np.abs(single - [last.log_probs, scores[-1]]).max()))
        return [passes, gaps, device.record.faults]

    def train_and_place_readers(self, words, folder):
        """Train a step; return where hidden states were read, and how often engines scored."""
        from pz_agents.cluster.pooled_model import PooledModel
        from pz_agents.models.transformers import TransformersModel

        with (
            _spy(TransformersModel, "read_hidden_states") as read,
            _spy(PooledModel, "score_batch") as score,
            mock.patch("pz_agents.priorzero.trainer.PriorZeroTrainer.learn", return_value={}),
        ):
            run = self.train(words, folder, [1], {})
        return [run, _place_models(read), score.call_count]

    def train_and_place_scorers(self, words, folder):
        """Train two steps; return the run, and where the models were that scored."""
        from pz_agents.models.transformers import TransformersModel

        with _spy(TransformersModel, "_score_requests") as score:
            run = self.train(words, folder, [2], {})
        return [run, _place_models(score)]

    def count_collection(self, words, folder):
        """Train a step; return the run, and the passes and transfers while its episodes play."""
        from transformers import BertModel

        from pz_agents.acting.collector import Collector
        from pz_agents.models.sampler.torch_runner import TorchRunner
        from pz_agents.worldmodel.frozen import FrozenModel
        from pz_agents.worldmodel.network import WorldModel

        passes = {
            "run_body": TorchRunner,
            "run_blocks": FrozenModel,
            "encode_actions": FrozenModel,
            "encode_observations": WorldModel,
            "forward": BertModel,
        }
        counts, play = {}, Collector._play

        def count(*args, **kwargs):
            with contextlib.ExitStack() as stack:
                spies = {name: stack.enter_context(_spy(passes[name], name)) for name in passes}
                before = device.record.transfers
                played = play(*args, **kwargs)
            counts.update({name: spy.call_count for name, spy in spies.items()})
            counts.update(transfers=device.record.transfers - before, episodes=len(played))
            return played

        with mock.patch.object(Collector, "_play", count):
            return [self.train(words, folder, [1], {}), counts]

    def encode_texts(self, folder, texts):
        """Return how far each encoder's vectors on the card are from those of the CPU."""
        from pz_agents.worldmodel.encoders import FrozenEncoder, SentenceEncoder

        gaps = []
        for kind in (FrozenEncoder, SentenceEncoder):
            card, host = (kind(folder, on).encode_commands(None, texts) for on in ("cuda", "cpu"))
            gaps.append(float(abs(card - host).max()))
        return gaps

    def park(self, rank):
        """Update on one rank of eight, parked on the host in between; return where tensors were."""
        import torch.distributed
        from learner_cases import random_rows
        from torch.testing._internal.distributed.fake_pg import FakeStore

        from pz_agents.learner.critic import policy_and_critic
        from pz_agents.learner.ranks import Rank
        from pz_agents.learner.state import local_shard
        from pz_agents.training.settings import TrainSettings

        settings = TrainSettings(
            env="pz/NumberLine-v0", steps=1, learner_ranks=8, offload=True, iterations=2
        )
        torch.distributed.init_process_group("fake", store=FakeStore(), rank=rank, world_size=8)
        try:
            with _recording():
                learner, places = Rank(rank), []
                factory = f"{policy_and_critic.__module__}:policy_and_critic"
                learner.build(factory, settings.model_dump(mode="json"), "tiny", True)
                updater = learner._updaters["policy"]
                packed = updater.pack(updater.step_rows(random_rows((9, 12, 20, 31, 40))))
                for number in (0, 1, 0, 1):
                    learner.update("policy", updater.state(), number, packed)
                    moments = [t for s in updater.optimizer.state.values() for t in s.values()]
                    shards = map(local_shard, [*updater.module.parameters(), *moments])
                    places.append(sorted({device.place_of(shard) for shard in shards}))
            return [places, device.record.faults]
        finally:
            torch.distributed.destroy_process_group()


def _placing_by_size():
    return mock.patch.dict(os.environ, {ALWAYS_GPU: ""})


def _spy(kind, name):
    return mock.patch.object(kind, name, autospec=True, side_effect=getattr(kind, name))


def _place_models(spy):
    weights = (next(call.args[0].network.parameters()) for call in spy.call_args_list)
    return sorted(set(map(device.place_of, weights)))


@contextlib.contextmanager
def _recording():
    """Begin a new record of the card, and yield all that is printed or logged."""
    vars(device.record).update(faults=[], operations=0, transfers=0, collectives=0)
    output = io.StringIO()
    handler = logging.StreamHandler(output)
    logging.getLogger().addHandler(handler)
    try:
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            yield output
    finally:
        logging.getLogger().removeHandler(handler)


def _fails(words):
    from pz_agents import cli

    try:
        # A rank of TRL sets variables, and here it is a thread.
        with mock.patch.object(sys, "argv", ["pz-agents", *words]), mock.patch.dict(os.environ):
            cli.main()
    except SystemExit as end:
        return bool(end.code)
    except Exception:
        traceback.print_exc()
        return True
    return False
