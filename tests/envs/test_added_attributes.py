"""What a class of pz has gained leaves a user's games and stored objects as they were."""

import pickle
from types import SimpleNamespace

from gymnasium.wrappers import TransformReward

from pz_envs._wrapped import as_text_env
from pz_envs.catalog import find_family, make_env
from pz_envs.families import Family


def test_a_wrapped_game_may_have_its_own_command_templates():
    class Mine(type(make_env("pz/NumberLine-v0"))):
        @property
        def command_templates(self):
            return self.engine.templates

    wrapped = as_text_env(TransformReward(game := Mine(), abs))
    game.engine = SimpleNamespace(templates={"go": "go {}"})
    assert wrapped.command_templates == {"go": "go {}"}


def test_a_family_that_was_pickled_with_fewer_fields_loads():
    family = find_family(make_env("pz/NumberLine-v0").family)
    state, read = family.__getstate__(), Family.__new__(Family)
    read.__setstate__(state[:14])
    assert read == family
    assert not pickle.loads(pickle.dumps(find_family("countdown"))).lists_commands
