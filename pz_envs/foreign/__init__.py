"""Environments of other projects, played as pz's own: any OpenEnv server, any verifiers taskset.

An environment here that does not tell how many points there are has the maximum 0; tables then
show neither a share nor a success rate. ``max_score`` says it in its place.
"""

from pz_envs.errors import EnvError

PARTNERS = {
    "openenv": "pz_envs.foreign.openenv:OpenEnv",
    "verifiers": "pz_envs.foreign.verifiers:Verifiers",
    "textarena": "pz_envs.arena.env:ArenaEnv",
}
"""What stands before the colon of an id, with the class that plays what stands behind it."""

_TOKEN_VARIABLE = "PZ_ENVS_TOKEN"
"""The environment variable with the token of ``pz-envs serve``, for the server and its clients."""
_TOKEN_CHALLENGE = 'Bearer realm="pz-envs"'
"""The ``WWW-Authenticate`` header with which ``pz-envs serve`` asks for its token."""


class FullError(EnvError):
    """There is no room for one more environment; those that are open can go on."""
