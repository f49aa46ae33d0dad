"""A script's algorithm keeps its hash, and still loads, when pz's options gain a field."""

import pickle
from pathlib import Path

import pytest

from pz_agents._legacy.hashed_options import add_new_options
from pz_agents.algorithms import load_algorithm
from pz_agents.sdk.pickling import Fingerprint


def subclass(name):
    class Options(type(load_algorithm(name).defaults)):
        bonus: float = 0.0

    return Options


def digest(value, **options):
    fingerprint = Fingerprint(Path("/project"), **options)
    fingerprint.add(value)
    return fingerprint.hexdigest()[:12]


# By release 0.5.0, with the pydantic of constraints.txt.
HASHES = {
    "grpo": "7682548798c0",
    "dapo": "71ec642a00ad",
    "gigpo": "55ceec8827ef",
    "graphgpo": "5c3fab2bae9e",
    "opmd": "318a1f1b7c3b",
    "raft": "93af6ae24c02",
    "r3l": "64b9b1a494c9",
    "ppo": "e28f7d24e0fe",
    "sft": "93af6ae24c02",
    "dagger": "a6235e9055fe",
    "distill": "a47b0225e8eb",
}


@pytest.mark.parametrize("name", HASHES)
def test_options_built_on_ours_have_the_hash_of_the_last_release(name):
    assert digest(subclass(name)()) == HASHES[name]


def test_a_new_option_counts_only_off_its_default():
    kind = subclass("grpo")
    assert digest(kind(kl_correction=False)) == digest(kind()) != digest(kind(kl_correction=True))


def test_stored_options_and_their_class_gain_the_new_fields():
    options = load_algorithm("grpo").defaults.model_copy()
    del vars(options)["kl_correction"]
    assert pickle.loads(pickle.dumps(options)).kl_correction is False
    kind = subclass("grpo")
    del kind.model_fields["kl_correction"]
    assert not hasattr(kind(), "kl_correction")
    add_new_options(kind)
    assert kind(bonus=1).kl_correction is False


def test_distill_is_hashed_with_the_loss_that_it_had_in_0_4():
    today = load_algorithm("distill")
    before = today._replace(loss=load_algorithm("grpo").loss)
    assert digest(today) != digest(before)
    assert digest(today, as_of_0_4=True) == digest(before, as_of_0_4=True)
