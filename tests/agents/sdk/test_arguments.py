"""An agent's arguments are read in the types that its constructor names."""

from decimal import Decimal

import pytest

from pz_agents.errors import WrongAgentError
from pz_agents.models import load_model
from pz_agents.sdk import load_agent

SOURCE = """
from typing import Optional

class Mine:
    def __init__(self, n: int = 1, on: bool = True, rate: Optional[float] = None,
                 name: str = "", either: int | str = 0, free=0, other: "Unknown" = None):
        self.given = dict(n=n, on=on, rate=rate, name=name, either=either, free=free, other=other)

    def act(self, turns):
        return ["look" for _ in turns]
"""


@pytest.fixture
def load(tmp_path):
    (path := tmp_path / "typed.py").write_text(SOURCE)
    return lambda **kwargs: load_agent(f"{path}:Mine", kwargs=kwargs).given


def test_a_number_or_a_switch_that_is_given_as_text_is_read(load, caplog):
    kept = {"name": "7", "either": "7", "free": "7", "other": "7"}
    assert load(n="20", on="false", rate="1e-3", **kept) == dict(n=20, on=False, rate=1e-3, **kept)
    assert not caplog.messages


def test_a_value_of_another_type_is_passed_on_with_a_warning(load, caplog):
    assert load(on="perhaps")["on"] == "perhaps"
    assert "`on` should be true or false; got 'perhaps'" in caplog.text


def test_a_constructor_that_fails_names_the_argument():
    with pytest.raises(WrongAgentError, match="`max_new_tokens` should be a whole number"):
        load_agent("templated", model=load_model("scripted:a"), kwargs={"max_new_tokens": "many"})


class Priced:
    def __init__(self, price: float = 0.0):
        self.price = price

    def act(self, turns):
        return []


def test_an_argument_that_is_no_text_reaches_the_agent_as_given():
    price = Decimal("0.1")
    assert load_agent(f"{__name__}:Priced", kwargs={"price": price}).price is price
