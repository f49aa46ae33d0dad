"""Everything that an earlier release offered is still there.

``surface-COMMIT.txt.xz`` lists what a release offered, a line ``KIND NAME<tab>DETAIL`` for each
name, command, flag, setting, preset, environment and route. Never edit these lists.
"""

import ast
import functools
import inspect
import json
import lzma
import pkgutil
import re
import typing
from importlib import import_module
from pathlib import Path

import pytest
import typer.main
from typer.testing import CliRunner

import pz_envs
from pz_agents.algorithms import ALGORITHMS, TRAINERS, load_algorithm, load_trainer
from pz_agents.sdk.loading import load_object
from pz_agents.training.configure.presets import preset_names
from pz_agents.training.run import settings_of
from pz_bench.matrix import Matrix, load_matrix, matrix_names

ROOT = Path(__file__).parents[2]
RELEASES = (
    *("85e0d64", "bd5dc47", "707f390", "0f67a45", "3782d69", "b5bc97b", "94474ac", "a0b887b"),
    *("4be7ee3", "31d9026", "bbebc5a", "97e2c84"),
)
PACKAGES = ("pz_envs", "pz_agents", "pz_bench")
TRANSLATED = {
    *("Board", "DataFile", "Family", "Game", "OpenAIModel", "Runtime.reserve", "Score", "Template"),
    *("find", "find_file", "lines", "overview", "to_json", "turn_by_turn"),
}
"""Calls of 85e0d64 that no signature can show beside today's; ``test_old_programs`` makes them."""
SERVERS = {
    "pz-agents serve": "pz_agents/serving",
    "pz-envs serve": "pz_envs/bridges",
    "pz-envs play --web": "pz_envs/webshop",
}


def offered(release, kind):
    text = lzma.decompress(Path(__file__).with_name(f"surface-{release}.txt.xz").read_bytes())
    lines = (line.split("\t") for line in text.decode().splitlines())
    found = {key[len(kind) + 1 :]: detail for key, detail in lines if key.startswith(f"{kind} ")}
    assert found
    return found


def refused_calls(words, target, skip_self=False):
    """Return why ``target`` refuses calls that the saved signature ``words`` allowed."""
    parameters = list(inspect.signature(target).parameters.values())[skip_self:]
    signature = inspect.Signature(parameters)
    names = [word.partition("=")[0] for word in words if word[0] not in "*/"]
    required = [word for word in words if word[0] not in "*/" and "=" not in word]
    starred = next((n for n, word in enumerate(words) if word[0] == "*"), len(words))
    in_order = [word.partition("=")[0] for word in words[:starred] if word != "/"]
    problems = []
    if [parameter.name for parameter in parameters[: len(in_order)]] != in_order:
        problems.append(f"no longer begins with {in_order}")
    for given in (names, required):
        by_position = [name for name in in_order if name in given]
        try:
            signature.bind(*by_position, **dict.fromkeys(set(given) - set(by_position)))
        except TypeError as error:
            problems.append(str(error))
    return problems


def has_member(kind, name):
    bases = [base for base in kind.__mro__ if base.__module__.startswith(PACKAGES)]
    if any(name in vars(base) or name in inspect.get_annotations(base) for base in bases):
        return True
    constructors = (inspect.unwrap(vars(base).get("__init__", len)) for base in bases)
    return any(name in f.__code__.co_names for f in constructors if inspect.isfunction(f))


def name_problems(place, detail, translated):
    module, _, path = place.partition(":")
    name, _, member = path.partition(".")
    try:
        target = getattr(import_module(module), name)
    except (ImportError, AttributeError) as error:
        return [repr(error)]
    if member and not has_member(target, member):
        return ["gone"]
    words = detail.partition(" ")[2]
    if not words or words == '["*args", "**kwargs"]' or path in translated:
        return []
    is_method = bool(member) and inspect.isfunction(inspect.getattr_static(target, member))
    return refused_calls(json.loads(words), getattr(target, member or "", target), is_method)


@pytest.mark.parametrize("release", RELEASES)
def test_every_name_can_be_imported_and_takes_its_old_calls(release):
    translated = TRANSLATED if release == "85e0d64" else ()
    problems = {
        place: name_problems(place, detail, translated)
        for place, detail in offered(release, "name").items()
        if not place.startswith("pz_envs.bridges.verifiers:")  # it needs an optional package
    }
    assert {place: found for place, found in problems.items() if found} == {}


@functools.cache
def command(words):
    program, *names = words.split()
    if not names:
        return typer.main.get_command(import_module(f"{program.replace('-', '_')}.cli").app)
    return command(words.rpartition(" ")[0]).commands[names[-1]]


@pytest.mark.parametrize("release", RELEASES)
def test_every_command_flag_and_argument_is_there_and_none_has_become_required(release):
    saved = offered(release, "flag") | offered(release, "argument")
    now = {}
    for words in offered(release, "command"):
        parameters = command(words).params
        arguments = [item for item in parameters if item.param_type_name == "argument"]
        now |= {f"{words} #{number}": item for number, item in enumerate(arguments, start=1)}
        for item in set(parameters) - set(arguments):
            now |= {f"{words} {flag}": item for flag in (*item.opts, *item.secondary_opts)}
    assert saved.keys() - now.keys() == set()
    for key, item in now.items():
        facts = json.loads(saved.get(key, '{"required": false}'))
        assert facts["required"] or not item.required, key
        assert facts.get("switch") in (None, getattr(item, "is_flag", None)), key
        assert not facts.get("many") or item.multiple or item.nargs != 1, key


def has_field(kind, path):
    name, _, rest = path.partition(".")
    if not kind.__pydantic_complete__:
        kind.model_rebuild()
    if name not in kind.model_fields or not rest:
        return name in kind.model_fields
    return any(has_field(inner, rest) for inner in models_in(kind.model_fields[name].annotation))


def models_in(annotation):
    if hasattr(annotation, "model_fields"):
        return [annotation]
    return [model for part in typing.get_args(annotation) for model in models_in(part)]


def give_old_setting(algorithm, path, detail, rows):
    """Resolve settings that have a key which is no field, with its default and another value."""
    text = json.loads(detail)["default"]
    default = {} if text == "<section>" else ast.literal_eval(text)
    values = [default]
    if type(default) in (int, float):
        values.append(default + 1 if type(default) is int else default / 2)
    for value in values:
        for part in reversed(path.split(".")):
            value = {part: value}
        if "datasets" in value:
            value["datasets"] = [{"path": str(rows), "output": "answer", **value["datasets"]}]
        source = {} if "datasets" in value else {"env": "pz/Countdown-v0"}
        settings_of({"algorithm": algorithm, "steps": 1, **source, **value}, path).resolved()


@pytest.mark.parametrize("release", RELEASES)
def test_every_setting_is_taken(release, tmp_path):
    rows = tmp_path / "rows.jsonl"
    rows.write_text('{"prompt": "1 + 1?", "answer": "2"}\n')
    assert offered(release, "algorithm").keys() <= {*ALGORITHMS, *TRAINERS}
    refused = {}
    for key, detail in offered(release, "setting").items():
        group, _, path = key.partition(":")
        algorithm = "grpo" if group == "train" else group
        if group in ALGORITHMS:
            is_field = has_field(type(load_algorithm(group).defaults), path.partition(".")[2])
        else:
            is_field = has_field(load_trainer(algorithm).Settings, path)
        try:
            if not is_field:
                give_old_setting(algorithm, path, detail, rows)
        except pz_envs.PzError as error:
            refused[key] = str(error)
    assert refused == {}


@pytest.mark.parametrize("release", RELEASES)
def test_every_preset_matrix_agent_and_kind_of_model_is_known(release):
    for key in offered(release, "preset"):
        group, _, name = key.partition(":")
        assert name in ("auto", "recommended") or preset_names(
            name, "" if group == "common" else group
        )
    assert [key for key in offered(release, "matrix") if not has_field(Matrix, key)] == []
    assert offered(release, "matrix-name").keys() <= set(matrix_names())
    for name, detail in offered(release, "agent").items():
        assert refused_calls(json.loads(detail.partition(" ")[2]), load_object(name)) == [], name
    listed = CliRunner().invoke(import_module("pz_agents.cli").app, ["models"]).stdout
    assert [name for name in offered(release, "model") if name not in listed] == []


def test_no_built_in_matrix_has_lost_an_algorithm_or_an_environment():
    now = set()
    for name in matrix_names():
        for row in load_matrix(name).rows:
            now |= {f"{name} -a {algorithm}" for algorithm in row.algorithms}
            now |= {f"{name} -e {env}" for env in row.environments}
    assert offered("707f390", "matrix-row").keys() - now == set()


@pytest.mark.parametrize("release", RELEASES)
def test_every_environment_takes_its_arguments(release):
    assert offered(release, "env").keys() <= {row.id for row in pz_envs.rows()}
    for key in offered(release, "env-argument"):
        env_id, _, argument = key.rpartition(":")
        make = pkgutil.resolve_name(pz_envs.find(env_id).entry_point)
        assert argument in inspect.signature(make).parameters, key


@pytest.mark.parametrize("release", RELEASES)
def test_every_route_is_named_by_its_server(release):
    for key in offered(release, "route"):
        server, path = re.fullmatch(r"(.+?)(?: [A-Z]+)? (/\S*)", key).groups()
        source = "".join(file.read_text() for file in (ROOT / SERVERS[server]).rglob("*.py"))
        assert re.search(f'{re.escape(path)}/?"', source), key


@pytest.mark.parametrize("package", PACKAGES)
def test_the_tables_of_old_names_lead_to_what_exists_today(package, recwarn):
    tables = import_module(f"{package}._legacy.names")
    for module in tables.MODULES.values():
        assert import_module(module).__file__
    for place in tables.MOVED.values():
        module, _, path = place.partition(":")
        assert path.partition(".")[0] in vars(import_module(module)), place
    for place in (*tables.KEYWORDS, *tables.CALLS):
        module, _, path = place.partition(":")
        assert vars(import_module(module))[path.partition(".")[0]].__module__ == module, place
        assert hasattr(pkgutil.resolve_name(place), "__wrapped__"), place
    assert [str(item.message) for item in recwarn if "pz_" in str(item.message)] == []


def test_the_api_pages_list_names_that_exist_and_no_whole_module(recwarn):
    pages = "".join(path.read_text() for path in (ROOT / "docs/api").glob("*.md"))
    names = re.findall(r"^::: (\S+)", pages, re.MULTILINE)
    assert len(names) > 50
    assert [name for name in names if inspect.ismodule(api_object(name))] == []
    assert [str(item.message) for item in recwarn if "pz_" in str(item.message)] == []


def api_object(name):
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(module), attribute)
