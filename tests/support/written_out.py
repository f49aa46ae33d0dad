"""Settings for tests of mechanics: pz chooses nothing, so they stay small and as written."""

from pz_agents.settings import resolve


def written_out(kind, values=(), /, **more):
    """Return settings of the class ``kind``, with its method's table and the named presets."""
    given = {**dict(values), **more}
    preset = ",".join(filter(None, ("none", given.get("preset"))))
    method = {"algorithm": kind.own_algorithm} if kind.own_algorithm else {}
    return resolve({**method, **given, "preset": preset}, "the test")
