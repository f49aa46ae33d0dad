"""A prompt as data: Jinja templates, the files that they quote, and how a reply is read.

Other projects' prompts are not part of pz. A template quotes them from a ``Source``, which is
downloaded once and checked by its hash. Nothing in such a file is executed.
"""

import ast
import functools
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple
from urllib.parse import urlsplit

import pydantic

from pz_agents.config import Settings
from pz_agents.models.chat.message import Message
from pz_agents.models.stop_texts import cut_at_stop
from pz_envs import datasets
from pz_envs._fetching import fetch_at_first_use
from pz_envs._thoughts import drop_thoughts
from pz_envs.errors import ConfigError, DataError
from pz_envs.families import DataFile, Dataset

if TYPE_CHECKING:
    import jinja2

_FOLDER = "prompts"


@functools.cache
def _compile(text: str) -> jinja2.Template:
    import jinja2.sandbox

    environment = jinja2.sandbox.ImmutableSandboxedEnvironment(
        undefined=jinja2.StrictUndefined, keep_trailing_newline=True
    )
    environment.filters["sub"] = lambda value, pattern, new="": re.sub(pattern, new, value)
    environment.filters["findall"] = lambda value, pattern: re.findall(pattern, value)
    try:
        return environment.from_string(text)
    except jinja2.TemplateSyntaxError as error:
        raise ValueError(f"line {error.lineno} of the template: {error.message}") from None


def _check_template(text: str) -> str:
    _compile(text)
    return text


def _check_pattern(text: str) -> str:
    try:
        re.compile(text)
    except re.error as error:
        raise ValueError(f"it is not a regular expression: {error}") from None
    return text


TemplateText = Annotated[str, pydantic.AfterValidator(_check_template)]
PatternText = Annotated[str, pydantic.AfterValidator(_check_pattern)]


def render(template: str, values: Mapping[str, Any]) -> str:
    """Fill in a template.

    Raises:
        ConfigError: it uses an unknown variable, or one of its expressions fails.
    """
    try:
        return _compile(template).render(values)
    except Exception as error:  # a template is the user's code
        raise ConfigError(
            f"the template {template[:60]!r} failed: {error}. Its variables: {', '.join(values)}"
        ) from None


class Source(Settings):
    """A file of another project that holds prompt texts."""

    url: str = pydantic.Field(pattern=r"^(https?|file)://")
    """Its address, at a fixed commit."""

    sha256: str = pydantic.Field(pattern=r"^[0-9a-f]{64}$")
    """The hash that it must have."""

    licence: str = "its authors'"
    """Its licence, which is shown when it is downloaded."""

    optional: bool = False
    """If it cannot be downloaded, play with its variable set to none; the page then says so."""

    @property
    def dataset(self) -> Dataset:
        """The file as a data set, in a folder that is named after its hash."""
        file = DataFile(PurePosixPath(urlsplit(self.url).path).name, self.sha256, self.url)
        return Dataset(_FOLDER, self.url, f"{_FOLDER}/{self.sha256[:12]}", self.licence, (file,))

    def is_present(self) -> bool:
        """Return whether the file is on this machine."""
        return datasets.is_present(self.dataset, self.dataset.files[0])

    def fetch(self) -> None:
        """Download the file unless it is here; raises DataError if that fails."""
        try:
            if not self.is_present():
                fetch_at_first_use(self.dataset, "It holds a prompt.")
        except DataError as error:
            path = datasets.download_root() / self.dataset.folder / self.dataset.files[0].name
            raise DataError(f"a prompt is missing ({error}). Save {self.url} as {path}") from None

    def load(self) -> Any:
        """Return the data of a JSON file, the constants of a Python file, or any other's text.

        Raises:
            DataError: the file cannot be downloaded or parsed.
        """
        self.fetch()
        path = datasets.find_file(self.dataset.folder, self.dataset.files[0].name)
        assert path is not None
        try:
            text = path.read_text("utf-8-sig")
            if path.suffix.lower() == ".py":
                return _read_constants(text)
            return json.loads(text) if path.suffix.lower() == ".json" else text
        except (ValueError, SyntaxError, RecursionError) as error:
            raise DataError(f"{path}, from {self.url}, cannot be read: {error}") from None


def _read_constants(code: str) -> dict[str, Any]:
    return {
        target.id: node.value.value
        for node in ast.parse(code).body
        if isinstance(node, ast.Assign) and isinstance(node.value, ast.Constant)
        for target in node.targets
        if isinstance(target, ast.Name)
    }


class Exchange(NamedTuple):
    """A past turn, counted from 1: what was seen, replied and played, and its two messages."""

    number: int
    observation: str
    reply: str
    command: str
    messages: tuple[Message, ...]


class PromptTemplates(Settings):
    """The messages of a turn, and how the command is read from the reply."""

    sources: Mapping[str, Source | None] = {}
    """Files that the templates quote, by the name of their variable."""

    system: TemplateText = ""
    """The system message; there is none if it is empty."""

    user: TemplateText = "{{ observation }}"
    """The message of a turn."""

    assistant: TemplateText = "{{ reply }}"
    """A past reply in the conversation; it may also use `command`."""

    conversation: bool = True
    """Send the past turns as messages; otherwise `user` alone shows what it needs of `history`."""

    stop: tuple[Annotated[str, pydantic.Field(min_length=1)], ...] = ()
    """Texts that end a reply's answer; they do not end a thought."""

    drop_thoughts: bool = True
    """Remove a reasoning model's thoughts from the reply."""

    command: TemplateText = "{{ reply }}"
    """The command that a reply stands for; spaces around it are removed."""

    well_formed: TemplateText = "True"
    """Whether a reply has the right form; unless `True`, the turn's notes say `malformed`."""

    quote: TemplateText = "{{ command }}"
    """The reply that stands for a given `command`, such as an expert's."""

    @property
    def shows_commands(self) -> bool:
        """Whether a message uses the variable ``commands``."""
        import jinja2.meta

        trees = (_compile(text).environment.parse(text) for text in (self.system, self.user))
        return any("commands" in jinja2.meta.find_undeclared_variables(tree) for tree in trees)

    def load_sources(self) -> dict[str, Any]:
        """Return the variables that ``sources`` defines."""
        return {name: source and source.load() for name, source in self.sources.items()}

    def write(self, values: Mapping[str, Any], history: Sequence[Exchange]) -> list[Message]:
        """Return the messages of a turn that has these variables."""
        values = {**values, "history": history}
        system = render(self.system, values)
        messages: list[Message] = [{"role": "system", "content": system}] if system else []
        messages += [message for past in history for message in past.messages]
        return [*messages, {"role": "user", "content": render(self.user, values)}]

    def read(self, values: Mapping[str, Any], question: Message, reply: str) -> Exchange:
        """Return the turn in which the message ``question`` got ``reply``."""
        reply = drop_thoughts(reply).text if self.drop_thoughts else reply
        reply = cut_at_stop(reply, self.stop)
        command = render(self.command, {**values, "reply": reply}).strip()
        said = render(self.assistant, {**values, "reply": reply, "command": command})
        answer: Message = {"role": "assistant", "content": said}
        messages = (question, answer) if self.conversation else ()
        return Exchange(values["turn"], values["observation"], reply, command, messages)

    def is_well_formed(self, values: Mapping[str, Any], reply: str) -> bool:
        """Return whether a whole reply has the form that the prompt asks for."""
        return render(self.well_formed, {**values, "reply": reply}).strip() == "True"


def turn_variables(
    number: int, opening: str, observation: str, info: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the variables of turn ``number``, from 1; ``opening`` is the first observation."""
    return {
        "turn": number,
        "opening": opening,
        "observation": observation,
        "instruction": info["instruction"],
        "commands": info["admissible_commands"] or (),
        "extra": info["extra"],
    }
