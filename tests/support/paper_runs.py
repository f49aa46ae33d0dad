"""PriorZero's preset `paper`, scaled down. As a program, it has a rank on each of two Ray nodes.

python -m tests.support.paper_runs MODEL_FOLDER OUT_FOLDER SETTINGS_AS_JSON
"""

import json
import os
import sys
import tempfile

import torch
from safetensors.torch import load_file

from pz_agents.config import merge_settings
from pz_agents.runtime._ray_start import keep_ray_private
from pz_agents.training.run import settings_of, train
from tests.support.house import HOUSE


def paper(model, **changes):
    """Return the settings of a small run of ``model``."""
    given = {
        "algorithm": "priorzero",
        "preset": "paper,debug",
        "env": HOUSE,
        "text_encoder": "",
        "eval_episodes": 0,
        "verdict_episodes": 0,
        "language": {"model": str(model), "history": 10, "max_new_tokens": 6},
        "language_learner": {"learning_rate": 3e-3, "warmup_updates": 1},
    }
    return settings_of(merge_settings(given, changes))


def weights_of(folder):
    """Return a saved model's weights as one vector."""
    tensors = load_file(folder / "model.safetensors")
    return torch.cat([tensors[name].flatten() for name in sorted(tensors)])


def train_on_two_nodes(model, out, changes):
    """Train with two ranks; each takes the only `seat` of a node."""
    from ray.cluster_utils import Cluster

    node = {"num_cpus": 1, "resources": {"seat": 1, "TPU": 0}, "object_store_memory": 100 << 20}
    cluster = Cluster(initialize_head=True, head_node_args=node)
    try:
        cluster.add_node(**node)
        placed = {"runtime": f"ray:{cluster.address}", "resources": {"rank": {"seat": 1}}}
        train(paper(model, learner_ranks=2, **placed, **json.loads(changes)), out)
    finally:
        cluster.shutdown()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as scratch:
        os.environ["RAY_TMPDIR"] = scratch
        with keep_ray_private():
            train_on_two_nodes(*sys.argv[1:])
