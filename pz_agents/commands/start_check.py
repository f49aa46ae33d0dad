"""Says whether a run may start. ``train``, ``plan`` and a matrix all ask here, before any work."""

from pz_agents.acting.settings import PlaySettings
from pz_agents.algorithms import find_trainer
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs.errors import ConfigError


def check_start(settings: RunSettings, *, here: bool = True, plays: bool = True) -> None:
    """Raise what keeps a run from starting.

    Args:
        settings: of the run.
        here: it starts on this machine, so its models, packages and files are checked too. Else
            only what holds on every machine is, which a trainer's check includes.
        plays: this machine plays its games.

    Raises:
        ConfigError: settings conflict, or name what does not exist.
        PzError: an agent, a model or a file cannot be loaded.
    """
    if here:
        find_trainer(settings).check(settings, plays=plays)
    elif isinstance(settings, TrainSettings):
        from pz_agents.llm_rl.checks import check_conflicts

        check_conflicts(settings)
    elif isinstance(settings, PlaySettings) and (refusal := settings.explain_refusal()):
        raise ConfigError(refusal)
