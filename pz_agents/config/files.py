"""Reads settings that users wrote: YAML, TOML and JSON files, and the values of ``--set``.

A file gives the same settings however an editor saved it. What could be read in two ways is refused
with its line, and so is a file that is too large or too deeply nested, or that repeats a key.

YAML is read as PyYAML reads it, with four differences: ``1e-4`` is a number, ``010`` is ten, a date
is text, and a key such as ``on`` or ``no`` is text.
"""

import itertools
import json
import re
import tomllib
from pathlib import Path
from typing import Any

import yaml

from pz_envs._records.json_text import make_object
from pz_envs._records.text import check_characters, decode_text
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError

SUFFIXES = (".yaml", ".yml", ".toml", ".json")
"""The suffixes of settings files, in lower case."""
MAX_BYTES = 1_000_000
"""The largest settings file. For YAML it also holds with every alias written out."""
MAX_DEPTH = 32
"""The most lists and sections that may be inside each other."""

_TOO_DEEP = f"lists and sections are nested more than {MAX_DEPTH} deep"
_TOO_LARGE = f"is larger than {MAX_BYTES:,} bytes, the limit for settings"
_TAG = "tag:yaml.org,2002:"
_INTEGER = re.compile(r"[-+]?[0-9]+$")
_EXPONENT = re.compile(r"[-+]?(\d++\.?\d*+|\.\d+)[eE][-+]?\d+$")
_DECIMAL_COMMA = re.compile(r"[-+]?\d++,\d+([eE][-+]?\d+)?")


def read_settings_file(path: Path) -> dict[str, Any]:
    """Return the settings in a YAML, TOML or JSON file, by its suffix; else raise ConfigError."""
    if path.suffix.lower() not in SUFFIXES:
        raise ConfigError(f"{path}: a configuration is .toml, .yaml, .yml or .json")
    try:
        values = _parse(_read_text(path), path.suffix.lower())
    except OSError as error:
        raise ConfigError(f"no configuration in {path}: {error.strerror}") from None
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read: {shorten(str(error), 400)}") from None
    if not isinstance(values, dict):
        content = "nothing" if values is None else f"a {type(values).__name__}"
        raise ConfigError(f"{path} must be KEY: VALUE lines; it holds {content}")
    return values


def read_settings_value(text: str, source: str) -> Any:
    """Return a value typed after ``=``, as YAML; raise ConfigError, which names ``source``."""
    if re.fullmatch(r"[-+]?(inf|infinity|nan)", text.strip(), re.IGNORECASE):
        return float(text)
    try:
        return _parse(text, ".yaml")
    except ValueError as error:
        cause = shorten(str(error).removeprefix("line 1: "), 400)
        raise ConfigError(f"{shorten(source)}: not a YAML value ({cause})") from None


def spell_setting(name: str, value: Any) -> str:
    """Return ``name=value`` as ``--set`` takes it."""
    is_word = isinstance(value, str) and value and " " not in value
    return f"{name}={value if is_word else json.dumps(value, default=str)}"


def shorten(text: str, length: int = 120) -> str:
    """Return a user's text as an error message can show it: printable and not too long."""
    return printable(text if len(text) <= length else text[:length] + "...")


def _read_text(path: Path) -> str:
    with path.open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        raise ValueError(f"it {_TOO_LARGE}")
    text = decode_text(data)
    for number, line in enumerate(text.split("\n"), start=1):
        try:
            check_characters(line)
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from None
    return text


def _copy(value: Any, depth: int = 0) -> Any:
    """Check the depth, and return a copy in which YAML aliases no longer share their value."""
    if not isinstance(value, dict | list):
        return value
    if depth >= MAX_DEPTH:
        raise ValueError(_TOO_DEEP)
    if isinstance(value, list):
        return [_copy(item, depth + 1) for item in value]
    return {key: _copy(item, depth + 1) for key, item in value.items()}


def _parse(text: str, suffix: str) -> Any:
    try:
        if suffix == ".json":
            return _copy(json.loads(text, object_pairs_hook=make_object)) if text.strip() else None
        return _copy(tomllib.loads(text) if suffix == ".toml" else yaml.load(text, _Loader))
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except (LookupError, AttributeError, TypeError) as error:  # PyYAML on, e.g., `!!bool maybe`
        raise ValueError(f"a value does not fit its `!!` tag ({error})") from None
    except (tomllib.TOMLDecodeError, json.JSONDecodeError, yaml.YAMLError) as error:
        raise ValueError(_explain_syntax(error, text.split("\n"))) from None


def _explain_syntax(error: Exception, lines: list[str]) -> str:
    """Return a parser's error with its line, and name invisible characters near that."""
    if isinstance(error, tomllib.TOMLDecodeError):
        number = error.lineno
        cause = str(error).replace("Cannot overwrite a value", "a key is repeated")
    elif isinstance(error, json.JSONDecodeError):
        number, cause = error.lineno, f"line {error.lineno}: {error.msg}"
        if error.doc[error.pos : error.pos + 1] in ("/", "#"):
            cause += " (JSON allows no comments)"
    elif isinstance(error, yaml.MarkedYAMLError) and error.problem_mark:
        number = error.problem_mark.line + 1
        cause = ", ".join(filter(None, (error.context, error.problem)))
        cause = f"line {number}: {_TOO_DEEP if 'nesting depth' in cause else cause}"
    else:
        return " ".join(str(error).split())
    line = "".join(lines[number - 1 : number])
    message = f"{cause}: `{shorten(line.strip())}`" if line.strip() else cause
    if "\xa0" in "".join(lines[max(number - 2, 0) : number]):
        message += ". This line or the one before has a non-breaking space; type a plain space"
    elif "\t" in line and "any token" in cause:
        message += ". Indent with spaces, not tabs"
    return message


def _check_node(node: yaml.Node, sizes: dict[yaml.Node, int]) -> int:
    """Return a node's size with aliases written out; ``sizes`` has 0 for the nodes around it."""
    if sizes.get(node) == 0:
        raise _refuse(node, "an alias contains itself")
    if isinstance(node, yaml.ScalarNode):
        _check_comma(node.value, node)
        return len(node.value) + 1
    if node not in sizes:
        sizes[node] = 0
        parts = _check_pairs(node.value) if isinstance(node, yaml.MappingNode) else node.value
        sizes[node] = 1 + sum(_check_node(part, sizes) for part in parts)
    if sizes[node] > MAX_BYTES:
        raise _refuse(node, f"with its aliases written out it {_TOO_LARGE}")
    return sizes[node]


def _check_pairs(pairs: list[tuple[Any, Any]]) -> list[yaml.Node]:
    """Return a mapping's keys and values. Refuse a repeated key, and make a key like `on` text."""
    for (_, value), (key, _) in itertools.pairwise(pairs):
        end, start = value.end_mark, key.start_mark
        if key.id == "scalar" and (end.line, end.column + 1) == (start.line, start.column):
            _check_comma(f"{value.value},{key.value}", key)  # `{rate: 0,5}` has a key `5`
    lines: dict[str, int] = {}
    for key in (key for key, _ in pairs if key.id == "scalar" and key.value != "<<"):
        if key.value in lines:
            cause = f"the key `{shorten(key.value)}` is repeated from line {lines[key.value]}"
            raise _refuse(key, f"{cause}. Keep one of them, or start a new list item")
        lines[key.value] = key.start_mark.line + 1
        if key.tag == _TAG + "bool" and key.value.lower() not in ("true", "false"):
            key.tag = _TAG + "str"
    return list(itertools.chain.from_iterable(pairs))


def _check_comma(text: str, node: Any) -> None:
    if not node.style and _DECIMAL_COMMA.fullmatch(text):
        advice = "a number with a decimal point (0.5, 1000), a list in brackets, and text in quotes"
        raise _refuse(node, f"`{shorten(text)}` has a comma. Write {advice}")


def _refuse(node: yaml.Node, cause: str) -> ValueError:
    return ValueError(f"line {node.start_mark.line + 1}: {cause}")


class _Loader(yaml.CSafeLoader):
    def construct_document(self, node: yaml.Node) -> Any:
        _check_node(node, {})
        return super().construct_document(node)

    def construct_yaml_int(self, node: yaml.ScalarNode) -> int:
        if len(node.value) > 1000:
            raise _refuse(node, "the number is too long")
        is_decimal = _INTEGER.match(node.value)  # leading zeros do not make it octal
        return int(node.value) if is_decimal else super().construct_yaml_int(node)


_Loader.add_implicit_resolver(_TAG + "float", _EXPONENT, list("-+0123456789."))
_Loader.add_implicit_resolver(_TAG + "int", _INTEGER, list("-+0"))
_Loader.add_constructor(_TAG + "int", _Loader.construct_yaml_int)
_Loader.add_constructor(_TAG + "timestamp", _Loader.yaml_constructors[_TAG + "str"])
_Loader.add_constructor(_TAG + "value", _Loader.yaml_constructors[_TAG + "str"])
