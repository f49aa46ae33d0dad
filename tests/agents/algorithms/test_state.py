"""An algorithm with a state, and what `check` finds in it."""

import pickle
from dataclasses import fields, replace
from functools import partial

import numpy as np
import pytest

from pz_agents.algorithms import Algorithm, grpo
from pz_agents.algorithms.check import check_algorithm
from pz_agents.algorithms.rows import TrainRow, note_stale
from pz_agents.errors import AlgorithmError
from pz_agents.rollout import Limits, RolloutContext, Task, single
from pz_agents.rollout.episode import KeptSlots
from pz_agents.sdk.loading import load_agent
from pz_envs import make_env
from pz_envs.errors import ConfigError


class Counter:
    count = 0

    def learn(self, trajectories):
        self.count += 1

    def save(self, folder):
        (folder / "count").write_text(str(self.count))

    def load(self, folder):
        self.count = int((folder / "count").read_text())


class Forgetful(Counter):
    def load(self, folder):
        pass


def test_state_survives_replace_and_pickle():
    mine = grpo.GRPO._replace(state=Counter)._replace(credit=grpo.shuffled_credit)
    assert pickle.loads(pickle.dumps(mine)).state is Counter
    assert mine == Algorithm(*grpo.GRPO_SHUFFLED, state=Counter)
    assert mine != grpo.GRPO_SHUFFLED == mine._replace(state=None)


def test_row_pickled_by_0_11_loads():
    ids, zeros = np.arange(3, dtype=np.int32), np.zeros(3, np.float32)
    row = TrainRow(ids, ids > 0, zeros, ids, ids, zeros, "episode", "group")
    stored = [getattr(row, item.name) for item in fields(row) if item.name != "stale"]
    loaded = object.__new__(TrainRow)
    loaded.__setstate__(stored)
    assert note_stale(loaded, version=2).stale.tolist() == [False, True, False]
    assert loaded.stale is None


def test_algorithm_is_still_a_tuple_of_five():
    assert len(grpo.GRPO._replace(state=Counter)) == 5
    assert grpo.GRPO.__reduce_ex__(4)[2] is None


@pytest.mark.filterwarnings("error")
def test_check_passes_a_sound_state():
    def credit(trajectories, options, context):
        context.state.count += 1
        return grpo.credit(trajectories, options)._replace(stats={"count": context.state.count})

    check_algorithm(grpo.GRPO._replace(credit=credit, state=Counter))


def test_check_finds_what_load_loses():
    with pytest.raises(AlgorithmError, match="state: `learn` changed `count`, which `save`"):
        check_algorithm(grpo.GRPO._replace(state=Forgetful))


def test_check_names_a_missing_method():
    with pytest.raises(AlgorithmError, match=r"needs the method learn\(self, trajectories\)"):
        check_algorithm(grpo.GRPO._replace(state=object))


def test_state_must_be_a_class():
    with pytest.raises(ConfigError, match="not an object: state=Counter"):
        check_algorithm(grpo.GRPO._replace(state=Counter()))


def test_check_notices_a_schedule_outside_the_state():
    schedule = {"level": 0}

    def program(context, tasks):
        for item in single(context, tasks):
            yield replace(item, steps=tuple(replace(s, notes={**schedule}) for s in item.steps))

    def credit(trajectories, options):
        schedule["level"] += 1
        return grpo.credit(trajectories, options)._replace(stats={**schedule})

    with pytest.warns(UserWarning, match="in the algorithm's `state`") as caught:
        check_algorithm(grpo.GRPO._replace(program=program, credit=credit))
    assert [str(w.message).partition(" differs")[0] for w in caught] == ["credit", "the program"]


def test_program_gets_the_environments_that_it_asks_for():
    kept, tasks = KeptSlots(), [Task("pz/Vault-v0", 0, "task")]
    context = RolloutContext(load_agent("random"), make_env, Limits(turns=1), 0, kept=kept)
    sizes = []
    for own in (context, replace(context, make_env=partial(make_env, keys=2)), context):
        (episode,) = single(replace(own, group_size=1), tasks)
        sizes.append(len(episode.steps[0].admissible_commands))
    kept.close()
    assert sizes[0] == sizes[2] > sizes[1] == 2


def test_check_plays_the_programs_game():
    def program(context, tasks):
        return single(replace(context, make_env=partial(context.make_env, keys=2)), tasks)

    mine = grpo.GRPO._replace(program=program)
    with pytest.raises(AlgorithmError, match="name that with --env"):
        check_algorithm(mine)
    check_algorithm(mine, env="pz/Vault-v0")
