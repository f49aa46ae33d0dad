"""`--algorithm` names the method, `--model` adds the prior, and `--preset` is a size."""

import pytest

from pz_agents.algorithms import ALGORITHMS, find_trainer
from pz_agents.methods import METHODS, method_name
from pz_agents.priorzero.schedule import forecast_updates
from pz_agents.training.run import settings_of
from pz_bench.matrix import expand, parse_matrix
from pz_envs.errors import ConfigError

LINE = "pz/NumberLine-v0"

SPELLINGS = [
    ({"algorithm": "go-explore"}, {"algorithm": "graph"}),
    ({"algorithm": "lookahead"}, {"algorithm": "unizero", "preset": "tasks"}),
    ({"algorithm": "frontier"}, {"algorithm": "unizero", "preset": "frontier"}),
    (
        {"algorithm": "lookahead", "model": "tiny", "preset": "no-search"},
        {"algorithm": "priorzero", "model": "tiny", "preset": "tasks,no-search"},
    ),
]


@pytest.mark.parametrize("name", METHODS)
def test_a_method_starts_with_its_name_and_an_environment(name, tmp_path):
    settings = settings_of({"algorithm": name, "env": LINE})
    assert method_name(settings.resolved()) == name
    kind = find_trainer(settings)
    kind.check(settings)
    kind(settings, tmp_path, None).close()
    assert settings_of({"algorithm": name, "env": LINE, "preset": "smoke"}).steps == 2


@pytest.mark.parametrize(
    ("name", "size"),
    [
        *(("priorzero", size) for size in ("v2", "paper", "v1", "quick", "frontier")),
        *(("priorzero-ppo", size) for size in ("quick", "grpo", "tasks", "frontier")),
    ],
)
def test_smoke_is_small_and_reaches_the_language_model(name, size):
    given = {"algorithm": name, "env": LINE, "model": "tiny", "preset": f"{size},smoke"}
    settings = settings_of(given)
    assert (settings.network.embed, settings.turns_per_update) == (32, 2)
    assert "language model up to" in forecast_updates(settings)


def test_an_algorithm_for_a_language_model_needs_no_more():
    for name in ALGORITHMS:
        assert settings_of({"algorithm": name, "env": LINE, "model": "tiny"}).algorithm == name


@pytest.mark.parametrize(("new", "old"), SPELLINGS)
def test_both_spellings_give_the_same_settings_and_name(new, old):
    now, before = (settings_of({**given, "env": LINE}) for given in (new, old))
    assert now.identity() == before.identity()
    assert method_name(before.resolved()) == new["algorithm"]


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ({"algorithm": "go-explore", "model": "tiny"}, "go-explore takes no language model"),
    ],
)
def test_a_refusal_names_the_method(given, cause):
    with pytest.raises(ConfigError, match=cause):
        settings_of({**given, "env": LINE})


def test_a_cell_has_one_id_and_one_name_under_both_spellings():
    def cells(**row):
        rows = [{"environments": LINE, "models": "mini", **row}]
        return expand(parse_matrix({"name": "x", "rows": rows}, [], "x"))

    (new,) = cells(algorithms="lookahead")
    alone, old = cells(algorithms=["unizero", "priorzero"], train={"preset": "tasks"})
    assert new.id == old.id != alone.id == cells(algorithms="lookahead", models=[])[0].id
    assert new.title == old.title == f"lookahead mini on {LINE}, seed 0"
    assert cells(algorithms="go-explore")[0].id == cells(algorithms="graph")[0].id
