"""Tells a user's code from pz's and from libraries, and says where in it an error happened."""

import os
import sys
import traceback

from pz_envs.errors import PzError
from pz_envs.user_modules import is_library_file as is_library_file
from pz_envs.user_modules import is_pz_module as is_pz_module


def describe_error(error: BaseException) -> str:
    """Return an error's type and text; of one in a user's code, also its file and line.

    The line is the last one outside installed packages. Of an installed agent it is the one in the
    function that pz called.
    """
    text = f"{type(error).__name__}: {error}"
    if isinstance(error, PzError):  # ours say what is needed
        return text
    place, caller = "", ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        module, file = frame.f_globals.get("__name__", ""), frame.f_code.co_filename
        is_agent = caller.startswith(("pz_agents.rollout", "pz_agents.sdk"))
        if not is_pz_module(module) and (is_agent or not is_library_file(file)):
            place = f" ({os.path.basename(file)}, line {line})"
        caller = module
    return text + place


def is_pz_object(value: object) -> bool:
    """Return whether ``value`` is a variable of one of pz's modules."""
    modules = [module for name, module in list(sys.modules.items()) if is_pz_module(name)]
    return any(item is value for module in modules for item in vars(module).values())
