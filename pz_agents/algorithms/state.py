"""An algorithm's state: what it keeps from step to step, such as a curriculum.

The state is the folder that its ``save`` wrote last. Each reader gets a new object that has loaded
a copy of that folder. So a program cannot change the state, and a run with workers or with a
resume plays as one without.
"""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from pz_agents._user_code import describe_error
from pz_agents.config import Settings
from pz_agents.errors import AlgorithmError
from pz_agents.sdk.agent_state import seed_global_generators
from pz_agents.sdk.learning import copy_class_containers, list_missing_methods, load_copy
from pz_envs._arguments import read_signature
from pz_envs.errors import ConfigError


class StateFactory:
    """Makes the objects of an algorithm's state.

    Args:
        make: ``Algorithm.state``. It gets ``options`` if it has a parameter of that name.
        options: the algorithm's.
        seed: of the global random generators while an object is made.

    Attributes:
        name: of the state, for messages.
        blank: the state before it has learned.

    Raises:
        ConfigError: the state lacks one of its three methods.
        AlgorithmError: its constructor failed.
    """

    def __init__(self, make: Callable[..., Any], options: Settings, seed: int = 0) -> None:
        self.name = f"the state {getattr(make, '__name__', '')}".strip()
        self._make, self._seed = make, seed
        takes_options = "options" in read_signature(make).parameters
        self._arguments = {"options": options} if takes_options else {}
        self.blank = self._construct()
        if missing := list_missing_methods(self.blank):
            raise ConfigError(f"{self.name} needs the method {missing[0]}")

    @contextlib.contextmanager
    def restore(self, state: Path, *, training: bool = True) -> Iterator[Any]:
        """Yield a new object that has loaded a copy of the folder ``state``."""
        restored = self._construct()
        with load_copy(restored, state, self.name):
            yield restored

    def _construct(self) -> Any:
        try:
            with seed_global_generators(self._seed, "state"):
                state = self._make(**self._arguments)
        except Exception as error:  # foreign code: whatever it raises, there is no state
            raise AlgorithmError(
                f"{self.name} could not be made: {describe_error(error)}. Its constructor takes "
                "`options`, or nothing"
            ) from error
        copy_class_containers(state)
        return state
