"""Reads settings that users wrote: YAML, TOML and JSON files, and the values of ``--set``.

A file gives the same settings however an editor saved it. What could be read in two ways is refused
with its line, and so is a file that is too large or too deeply nested, or that repeats a key.

YAML is read as PyYAML reads it, with four differences: ``1e-4`` is a number, ``010`` is ten, a date
is text, and a key such as ``on`` or ``no`` is text.
"""

import functools
import itertools
import json
import re
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_envs._records.json_text import make_object
from pz_envs._records.text import check_characters, decode_text
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError

if TYPE_CHECKING:
    import yaml

SUFFIXES = (".yaml", ".yml", ".toml", ".json")
"""The suffixes of settings files, in lower case."""
MAX_BYTES = 1_000_000
"""The largest settings file. For YAML it also holds with every alias written out."""
MAX_DEPTH = 32
"""The most lists and sections that may be inside each other."""

_TOO_DEEP = f"lists and sections are nested more than {MAX_DEPTH} deep"
_TOO_LARGE = f"is larger than {MAX_BYTES:,} bytes, the limit for settings"
_TAG = "tag:yaml.org,2002:"
_DECIMAL_COMMA = re.compile(r"[-+]?\d++,\d+([eE][-+]?\d+)?")
_LONG_DOTTED_KEY = re.compile(rf"""(?:\. *+[\w"'-]++ *+){{{2 * MAX_DEPTH}}}""")


def read_settings_file(path: Path) -> dict[str, Any]:
    """Return the settings in a YAML, TOML or JSON file. The suffix says which it is.

    Raises:
        ConfigError: the file is missing, malformed or past a limit.
    """
    suffix = path.suffix.lower()
    if suffix not in SUFFIXES:
        raise ConfigError(f"{path}: a configuration is .toml, .yaml, .yml or .json")
    parse = {".json": _parse_json, ".toml": _parse_toml}.get(suffix, _parse_yaml)
    try:
        values = _copy(parse(_read_text(path)))
    except OSError as error:
        raise ConfigError(f"no configuration in {path}: {error.strerror}") from None
    except RecursionError:
        raise ConfigError(f"{path} cannot be read: {_TOO_DEEP}") from None
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read: {shorten(str(error), 400)}") from None
    if not isinstance(values, dict):
        content = "nothing" if values is None else f"a {type(values).__name__}"
        raise ConfigError(f"{path} must be KEY: VALUE lines; it holds {content}")
    return values


def read_settings_value(text: str, source: str) -> Any:
    """Return a value typed on the command line. It is YAML, so ``1e-4`` and ``[1, 2]`` work.

    Args:
        text: what follows the ``=``.
        source: names the value in an error, e.g. ``--set steps=5``.

    Raises:
        ConfigError: the value is malformed or past a limit.
    """
    if re.fullmatch(r"[-+]?(inf|infinity|nan)", text.strip(), re.IGNORECASE):
        return float(text)
    try:
        return _copy(_parse_yaml(text))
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


def _syntax_error(cause: str, text: str, number: int) -> ValueError:
    """Return an error that quotes line ``number`` and names invisible characters near it."""
    lines = text.split("\n")
    line = "".join(lines[number - 1 : number])
    message = f"{cause}: `{shorten(line.strip())}`" if line.strip() else cause
    if "\xa0" in "".join(lines[max(number - 2, 0) : number]):
        message += ". This line or the one before has a non-breaking space; type a plain space"
    elif "\t" in line and "any token" in cause:
        message += ". Indent with spaces, not tabs"
    return ValueError(message)


def _parse_toml(text: str) -> Any:
    if _LONG_DOTTED_KEY.search(text):  # tomllib takes quadratic time over such a key
        raise ValueError(_TOO_DEEP)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        cause = str(error).replace("Cannot overwrite a value", "a key is repeated")
        raise _syntax_error(cause, text, error.lineno) from None


def _parse_json(text: str) -> Any:
    if not text.strip():
        return None
    try:
        return json.loads(text, object_pairs_hook=make_object)
    except json.JSONDecodeError as error:
        cause = f"line {error.lineno}: {error.msg}"
        if text[error.pos : error.pos + 1] in ("/", "#", "}", "]"):
            cause += " (JSON allows no comments, and no comma after the last item)"
        raise _syntax_error(cause, text, error.lineno) from None


def _parse_yaml(text: str) -> Any:
    import yaml

    try:
        # libyaml builds nodes by recursion in C, so the depth is checked on its events.
        depth = 0
        for event in yaml.parse(text, _yaml_loader()):
            depth += isinstance(event, yaml.CollectionStartEvent)
            depth -= isinstance(event, yaml.CollectionEndEvent)
            if depth > MAX_DEPTH:
                raise ValueError(_TOO_DEEP)
        return yaml.load(text, _yaml_loader())
    except yaml.MarkedYAMLError as error:
        cause = ", ".join(part for part in (error.context, error.problem) if part)
        cause = _TOO_DEEP if "nesting depth" in cause else cause  # libyaml's own limit
        number = error.problem_mark.line + 1 if error.problem_mark else 1
        raise _syntax_error(f"line {number}: {cause}", text, number) from None
    except yaml.YAMLError as error:
        raise ValueError(" ".join(str(error).split())) from None
    except (LookupError, AttributeError, TypeError) as error:  # PyYAML on, e.g., `!!bool maybe`
        raise ValueError(f"a value does not fit its `!!` tag ({error})") from None


def _check_node(node: yaml.Node, sizes: dict[yaml.Node, int]) -> int:
    """Return a node's size with aliases written out; ``sizes`` has 0 for the nodes around it."""
    if node in sizes:
        if not sizes[node]:
            raise _refuse(node, "an alias contains itself")
        return sizes[node]
    sizes[node] = 0
    if isinstance(node.value, str):
        _check_comma(node.value, node)
        sizes[node] = len(node.value) + 1
    elif node.value and isinstance(node.value[0], tuple):
        _check_keys(node.value)
        sizes[node] = 1 + sum(_check_node(part, sizes) for pair in node.value for part in pair)
    else:
        sizes[node] = 1 + sum(_check_node(item, sizes) for item in node.value)
    if sizes[node] > MAX_BYTES:
        raise _refuse(node, f"with its aliases written out it {_TOO_LARGE}")
    return sizes[node]


def _check_keys(pairs: list[tuple[Any, Any]]) -> None:
    """Refuse a repeated key, and ``{rate: 0,5}``, which is ``rate: 0`` and a key ``5`` for YAML."""
    for (_, value), (key, _) in itertools.pairwise(pairs):
        end, start = value.end_mark, key.start_mark
        if key.id == "scalar" and (end.line, end.column + 1) == (start.line, start.column):
            _check_comma(f"{value.value},{key.value}", key)
    lines: dict[str, int] = {}
    for key in (key for key, _ in pairs if key.id == "scalar" and key.value != "<<"):
        if key.value in lines:
            cause = f"the key `{shorten(key.value)}` is repeated from line {lines[key.value]}"
            raise _refuse(key, f"{cause}. Keep one of them, or start a new list item")
        lines[key.value] = key.start_mark.line + 1


def _check_comma(text: str, node: Any) -> None:
    if not node.style and _DECIMAL_COMMA.fullmatch(text):
        advice = "a number with a decimal point (0.5, 1000), a list in brackets, and text in quotes"
        raise _refuse(node, f"`{shorten(text)}` has a comma. Write {advice}")


def _refuse(node: yaml.Node, cause: str) -> ValueError:
    return ValueError(f"line {node.start_mark.line + 1}: {cause}")


@functools.cache
def _yaml_loader() -> Any:
    import yaml

    class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
        def construct_document(self, node: yaml.Node) -> Any:
            _check_node(node, {})
            return super().construct_document(node)

        def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> Any:
            self.flatten_mapping(node)
            for key, _ in node.value:
                if key.tag == _TAG + "bool" and key.value.lower() not in ("true", "false"):
                    key.tag = _TAG + "str"
            return super().construct_mapping(node, deep)

    exponent = re.compile(r"[-+]?(\d++\.?\d*+|\.\d+)[eE][-+]?\d+$")
    Loader.add_implicit_resolver(_TAG + "float", exponent, list("-+0123456789."))
    Loader.add_implicit_resolver(_TAG + "int", re.compile(r"[-+]?[0-9]+$"), list("-+0"))
    Loader.add_constructor(_TAG + "int", _construct_int)
    for kind in ("timestamp", "value"):
        Loader.add_constructor(_TAG + kind, Loader.construct_yaml_str)
    return Loader


def _construct_int(loader: yaml.SafeLoader, node: yaml.ScalarNode) -> int:
    """Return an integer; leading zeros do not make it octal."""
    if len(node.value) > 1000:
        raise _refuse(node, "the number is too long")
    if re.fullmatch(r"[-+]?[0-9]+", node.value):
        return int(node.value)
    return loader.construct_yaml_int(node)
