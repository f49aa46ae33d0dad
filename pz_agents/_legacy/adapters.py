"""Translates the calls and members of earlier releases in ``pz_agents``.

This file is imported while the modules that it adapts are, so it imports them inside functions.
"""

from __future__ import annotations

import hashlib
import math
import uuid
from typing import Any
from urllib.parse import unquote_plus

from pz_envs._legacy.forwarding import Function, class_property, warn_old

_CHAT = "chat"
_SERVER_KEYS = frozenset({"model", "url", "template"})

unset = property(lambda settings: None)
chat_template = property(lambda settings: _CHAT)


def new_server_settings(function: Function, kind: type, /, *args: Any, **kwargs: Any) -> Any:
    """Make ``ServerSettings`` that also hold ``model``, ``url`` and ``template``, if given."""
    if _SERVER_KEYS.isdisjoint(kwargs) or kind.__name__ != "ServerSettings":
        return function(kind)
    from pz_agents._legacy.server_settings import AddressedSettings

    warn_old("ServerSettings(model=, url=, template=)", "OpenAIModel(name, url, settings)")
    return function(AddressedSettings)


def init_openai_model(function: Function, model: Any, /, *args: Any, **kwargs: Any) -> None:
    """Take settings that hold the model's name and URL, and the template that settings name."""
    values = [*args, *kwargs.values()]
    fields = vars(values[0]) if len(values) == 1 and hasattr(values[0], "model_dump") else {}
    if "url" in fields:
        warn_old("OpenAIModel(settings)", "OpenAIModel(name, url, settings)")
        args, kwargs = (fields["model"], fields["url"], values[0]), {}
    function(model, *args, **kwargs)
    settings = kwargs.get("settings", args[2] if len(args) > 2 else None)
    model.template = getattr(settings, "__dict__", {}).get("template", model.template)


def _split_template(spec: str) -> tuple[str, str | None]:
    """Return a model's spec without its option ``template``, and that option."""
    address, _, query = spec.partition("?")
    options = query.split("&")
    given = [option for option in options if option.startswith("template=")]
    if not given:
        return spec, None
    rest = "&".join(option for option in options if option not in given)
    return f"{address}?{rest}" if rest else address, unquote_plus(given[-1].partition("=")[2])


def parse_openai_spec(function: Function, /, spec: str) -> Any:
    """Take the option ``?template=``."""
    spec, template = _split_template(spec)
    name, url, settings = function(spec)
    if template is None:
        return name, url, settings
    from pz_agents._legacy.server_settings import AddressedSettings

    warn_old("openai:...?template=", f"the agent's argument: --set template={template}")
    given = settings.model_dump(exclude_unset=True)
    return name, url, AddressedSettings(model=name, url=url, template=template, **given)


def model_identity(function: Function, /, spec: str) -> Any:
    """Count ``openai:...?template=`` in the model's identity, since it changes every prompt."""
    identity = function(spec)
    template = _split_template(spec)[1] if spec.startswith("openai:") else None
    if template in (None, _CHAT):
        return identity
    return hashlib.sha256(f"{identity} {template}".encode()).hexdigest()[: len(identity)]


def init_template(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``history`` and what follows it at the position where ``bare`` stands now."""
    if len(args) > 9 and not isinstance(args[9], bool):
        warn_old("Template with `history` as its ninth argument", "`history=`")
        args = (*args[:9], kwargs.pop("bare", False), *args[9:])
    function(*args, **kwargs)


def play_episodes(
    function: Function, /, *args: Any, make_env: Any = None, limits: Any = None, **kwargs: Any
) -> Any:
    """Take a call without ``make_env`` or ``limits``, which the signature of bd5dc47 allowed."""
    from pz_agents.rollout.episode import Limits
    from pz_envs import catalog

    kwargs |= {"make_env": make_env or catalog.make_env, "limits": limits or Limits()}
    return function(*args, **kwargs)


def lease(
    function: Function, store: Any, /, *args: Any, played: range | None = None, **kwargs: Any
) -> Any:
    """Take ``played``: lease only groups that the weights of these steps played."""
    if played is None:
        return function(store, *args, **kwargs)
    warn_old("ExperienceStore.lease(played=)", "ExperienceStore.drop_stale before the lease")
    held_back = uuid.uuid4().hex  # the other groups are on a lease of their own meanwhile
    with store._transaction() as db:
        waiting = db.execute("SELECT group_id, collected FROM groups WHERE state = 'new'")
        db.executemany(
            "UPDATE groups SET state = 'leased', lease_id = ? WHERE group_id = ?",
            [(held_back, group) for group, step in waiting.fetchall() if step not in played],
        )
    try:
        return function(store, *args, **kwargs)
    finally:
        _give_back(store, held_back)


def release_lease(store: Any, lease: Any) -> None:
    """Give a lease's groups back untrained; after ``ack`` this does nothing."""
    _give_back(store, lease.id)


def _give_back(store: Any, lease_id: str) -> None:
    with store._transaction() as db:
        db.execute(
            "UPDATE groups SET state = 'new', lease_id = NULL"
            " WHERE state = 'leased' AND lease_id = ?",
            (lease_id,),
        )


def train(
    function: Function, /, *args: Any, wait: Any = None, fleet: Any = None, **kwargs: Any
) -> Any:
    """Take ``wait`` and ``fleet`` by name; only the trainer of language models has them."""
    parts = {name: part for name, part in (("wait", wait), ("fleet", fleet)) if part is not None}
    return function(*args, **parts, **kwargs)


def _read_epochs(settings: Any) -> float | None:
    """Return the passes over the data that the run's steps make; None without data."""
    from pz_agents.data.mixture import load_mixture

    if not settings.datasets:
        return None
    rows = len(load_mixture(settings.datasets, "train", settings.seed))
    return float(settings.steps * settings.groups_per_step / rows)


epochs = property(_read_epochs)
kl_horizon = property(lambda settings: settings.identity()["kl_horizon"])
plateau_patience = property(lambda settings: settings.identity()["plateau_patience"])


def _read_known_presets(settings: Any) -> dict[str, Any]:
    from pz_agents.training.configure.presets import layers

    groups = layers(_algorithm(settings)).values()
    return {name: preset for group in groups for name, preset in group.items()}


def _read_foundation(settings: Any) -> Any:
    from pz_agents.training.configure.presets import list_preset_sources

    return dict(list_preset_sources((), _algorithm(settings))[0].values)


def _algorithm(settings: Any) -> str:
    kind: Any = settings if isinstance(settings, type) else type(settings)
    return str(kind.model_fields["algorithm"].default)


known_presets = class_property(_read_known_presets)
foundation = class_property(_read_foundation)
uses_prior = property(lambda settings: settings.root.mode != "off")


def block_forward(
    function: Function, block: Any, /, tokens: Any, present: Any = None, needed: Any = None
) -> Any:
    """Take whole sequences [B, T, E] without masks, and return them in that shape."""
    if present is not None:
        return function(block, tokens, present, present if needed is None else needed)
    warn_old("Block.forward(tokens)", "Block.forward(tokens, present, needed)")
    present = tokens.new_ones(tokens.shape[:2]).bool()
    return function(block, tokens.flatten(0, 1), present, present).view(tokens.shape)


def policy_logits(model: Any, known: Any, keys: Any) -> Any:
    """Return the logit of each command: its key times the policy head's query, over sqrt(E)."""
    return (model.policy_head(known) * keys).sum(-1) / math.sqrt(model.settings.embed)
