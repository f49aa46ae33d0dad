"""A finished run stores its weights once, and still goes on from them."""

import torch
from safetensors.torch import save_file

from pz_agents.training import weights_once
from pz_agents.training.run import settings_of, train


def test_a_run_whose_policy_was_overwritten_extends_to_the_bytes_of_a_longer_one(tmp_path, micro):
    values = {"algorithm": "sft", "env": "pz/Countdown-v0", "model": str(micro), "max_turns": 1}
    values |= {"max_new_tokens": 24, "groups_per_step": 2, "schedule": "constant", "preset": "none"}
    policy = train(settings_of(values | {"steps": 1}), tmp_path / "run")
    last, weights = tmp_path / "run/checkpoints/step_000001", policy / "model.safetensors"
    assert not weights.samefile(last / "policy/model.safetensors")
    assert (last / "training_state.pt").stat().st_size < weights.stat().st_size / 5
    first = weights.read_bytes()
    weights.write_bytes(b"other weights")
    train(settings_of(values | {"steps": 2}), tmp_path / "run")
    whole = train(settings_of(values | {"steps": 2}), tmp_path / "whole")
    assert first != weights.read_bytes() == (whole / "model.safetensors").read_bytes()


def test_weights_that_the_model_holds_rounded_stay_in_the_state(tmp_path):
    trained = {"exact": torch.rand(4), "rounded": torch.rand(4), "absent": torch.rand(4)}
    saved = {"exact": trained["exact"], "rounded": trained["rounded"].bfloat16()}
    save_file(saved, tmp_path / "model.safetensors")
    kept = weights_once.omit_saved(trained, tmp_path)
    assert [name for name in kept if torch.is_tensor(kept[name])] == ["rounded", "absent"]
    restored = weights_once.restore_saved({"trained": kept}, None, tmp_path)["trained"]
    torch.testing.assert_close(restored, trained, rtol=0, atol=0)
