"""Settings files as editors save them and as people mistype them."""

from typing import Any, Literal

import pytest

from pz_agents.config import Settings, parse_settings, set_nested
from pz_agents.config.files import MAX_BYTES, read_settings_file, read_settings_value
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.errors import ConfigError

CLEAN = {
    "yaml": "name: é\nrate: 1e-4\noptions:\n  beta: 0.04\n",
    "toml": 'name = "é"\nrate = 1e-4\n[options]\nbeta = 0.04\n',
    "json": '{"name": "é",\n"rate": 1e-4, "options": {"beta": 0.04}}\n',
}
ALIASES = "a0: &a0 [x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 10)
)
MERGES = "a0: &a0 {x: 1}\n" + "".join(
    f"a{n}: &a{n} {{<<: [*a{n - 1}, *a{n - 1}]}}\n" for n in range(1, 40)
)
REFUSED = {
    "repeated.toml": ("a = 1\na = 2\n", "a key is repeated .at line 2.*`a = 2`"),
    "repeated.yaml": ("b: 2\na: 1\na: 3\n", "line 3: the key `a` is repeated from line 2"),
    "in-list.yaml": ("rows:\n  - a: 1\n    'a': 2\n", "line 3: the key `a` is repeated"),
    "repeated.json": ('{"b": {"a": "}"},\n"a": 1,\n"\\u0061": 2}', "'a' is there twice"),
    "table.toml": ("[a]\n[a]\n", "twice .at line 2"),
    "comma.yaml": ("a: 1\nrate: 0,0001\n", "line 2: `0,0001` has a comma"),
    "flow-comma.yaml": ("train: {rate: 0,5}\n", "line 1: `0,5` has a comma"),
    "tab.yaml": ("a:\n\tb: 1\n", "line 2.*not tabs"),
    "space.yaml": ("a:\xa01\nb: 2\n", "line 2.*non-breaking space"),
    "comma.json": ('{"a": 1,\n}', "line .*(no comma after the last item|trailing comma)"),
    "empty.json": ("", "it holds nothing"),
    "deep.yaml": ("a: " + "[" * 5000 + "]" * 5000, "nested more than 32"),
    "deep.toml": ("a = " + "[" * 5000 + "]" * 5000, "nested more than 32"),
    "deep.json": ('{"a": ' + "[" * 5000 + "]" * 5000 + "}", "nested more than 32"),
    "less-deep.json": ('{"a": ' + "[" * 40 + "]" * 40 + "}", "nested more than 32"),
    "dotted.toml": ("a." * 100_000 + "a = 1", "nested more than 32"),
    "aliases.yaml": (ALIASES, "aliases written out"),
    "loop.yaml": ("a: &a {b: *a}", "line 1: an alias contains itself"),
    "merges.yaml": (MERGES, "aliases written out"),
    "large.yaml": ("#" * (MAX_BYTES + 1), "larger than 1,000,000 bytes"),
    "tag.yaml": ("a: !!bool maybe", "tag"),
    "list-key.yaml": ("[a]: 1", "line 1"),
    "control.yaml": ("a: \x1b[2J", "characters are not allowed"),
    "empty.yaml": ("# nothing\n", "it holds nothing"),
    "settings.ini": ("a = 1", "a configuration is"),
}


def read(folder, name, text, encoding="utf-8"):
    (folder / name).write_bytes(text.encode(encoding))
    return read_settings_file(folder / name)


@pytest.mark.parametrize("kind", CLEAN)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_file_gives_the_same_settings_however_it_was_saved(tmp_path, kind, encoding, newline):
    values = read(tmp_path, f"run.{kind.upper()}", CLEAN[kind].replace("\n", newline), encoding)
    assert values == {"name": "é", "rate": 1e-4, "options": {"beta": 0.04}}


@pytest.mark.parametrize("name", REFUSED)
def test_a_bad_file_is_refused_in_a_short_message(tmp_path, name):
    text, message = REFUSED[name]
    with pytest.raises(ConfigError, match=message) as caught:
        read(tmp_path, name, text)
    assert name in str(caught.value)
    assert len(str(caught.value)) < 600


def test_another_encoding_is_refused_with_its_line(tmp_path):
    with pytest.raises(ConfigError, match="line 2: the byte 0xe9 is not UTF-8"):
        read(tmp_path, "run.yaml", "a: 1\nb: é\n", "cp1252")


def test_yaml_values_mean_what_they_look_like(tmp_path):
    text = "a: [010, 08, 7e-1, 1e4x, 2026-01-31, 0,5, '0,5', no]\non: 1"
    expected = {"a": [10, 8, 0.7, "1e4x", "2026-01-31", 0, 5, "0,5", False], "on": 1}
    assert read(tmp_path, "run.yaml", text) == expected


def test_aliases_and_merges_give_separate_values(tmp_path):
    values = read(tmp_path, "run.yaml", "a: &a {x: 1, y: 1}\nb: *a\nc: {<<: *a, x: 2}")
    set_nested(values, "b.x", 3)
    assert [values[key] for key in "abc"] == [{"x": x, "y": 1} for x in (1, 3, 2)]


def test_command_line_values_have_the_same_rules():
    typed = ["1e-4", "[1e-4, 2]", "'12'", "inf", ""]
    expected = [1e-4, [1e-4, 2], "12", float("inf"), None]
    assert [read_settings_value(text, "--set") for text in typed] == expected
    for text in ("[" * 5000, "&a [*a]", "0,5"):
        with pytest.raises(ConfigError, match="--set x"):
            read_settings_value(text, "--set x")
    with pytest.raises(ConfigError, match="nested more than"):
        set_nested({}, "a." * 5000 + "a", 1)


class Part(Settings):
    names: tuple[str, ...] | None = None
    mode: Literal["off", "mix"] = "mix"
    learning_rate: float = 1.0


class Whole(Settings):
    title: str = ""
    parts: tuple[Part, ...] = ()
    seeds: tuple[int, ...] = ()
    learning_ratio: float = 1.0
    extra: Any = None


def test_a_single_value_is_a_list_of_one():
    whole = parse_settings(Whole, {"parts": {"names": "ab"}, "seeds": 3, "extra": 1}, "file")
    assert (whole.parts[0].names, whole.seeds, whole.extra) == (("ab",), (3,), 1)
    assert Whole(seeds=range(2)).seeds == (0, 1)


def test_a_yaml_switch_is_the_choice_off_or_asks_for_quotes():
    assert Part(mode=False).mode == "off"
    with pytest.raises(ConfigError, match=r"`title`.*in quotes"):
        parse_settings(Whole, {"title": False}, "file")


@pytest.mark.parametrize(
    ("values", "suggestion"),
    [
        ({"learning_rate": 1}, "`parts.learning_rate`"),
        ({"Names": 1}, "`parts.names`"),
        ({"sedes": 1}, "`seeds`"),
        ({"parts": [{"title": ""}]}, "`title` .at the top level"),
    ],
)
def test_an_unknown_key_is_sent_to_the_section_that_has_it(values, suggestion):
    with pytest.raises(ConfigError, match=f"Did you mean {suggestion}"):
        parse_settings(Whole, values, "file")


def test_an_option_and_a_setting_in_each_others_place():
    run = {"env": "pz/Countdown-v0", "steps": 1}
    for algorithm, end in (("ppo", r"\?"), ("grpo", " .an option of ppo")):
        with pytest.raises(ConfigError, match=f"mean `options.critic_learning_rate`{end}"):
            parse_settings(
                TrainSettings, run | {"algorithm": algorithm, "critic_learning_rate": 1}, "file"
            )
    with pytest.raises(ConfigError, match=r"`learning_rate` .at the top level"):
        algorithm_options(TrainSettings(**run, options={"learning_rate": 1}))


def test_many_problems_give_a_short_message():
    with pytest.raises(ConfigError, match=r"and 990 more problems$"):
        parse_settings(Whole, {f"key{n}": n for n in range(1000)}, "file")
