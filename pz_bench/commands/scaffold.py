"""``pz-bench init agent NAME``: a folder with an agent that works, its test, and its packaging.

What is written plays at once and can be measured unchanged, by its file or, once installed, by its
name. Nothing is overwritten.
"""

import re
from importlib import resources
from pathlib import Path

from pz_agents.sdk import BUILT_IN
from pz_agents.sdk.scaffold import module_name, write_folder

_TRAIN = """
To train it, and to measure what it has learned:

```bash
pz-agents train --algorithm learn --agent ./{module}.py{with_model} --env pz/NumberLine-v0 \\
    --out runs/{name}
pz-bench run -a runs/{name} -a random -n 20
```
"""


def write_agent(
    name: str, parent: Path, *, with_model: bool = False, learning: bool = False
) -> list[Path]:
    """Write the folder ``parent / name``; returns the files, the agent's first.

    Args:
        name: of the agent, the folder and the distribution, such as ``my-agent``.
        parent: where the folder goes.
        with_model: write an agent that prompts a language model.
        learning: write one that learns by itself.

    Raises:
        ConfigError: the name cannot be one, is taken, or the folder is there.
    """
    module = module_name("agent", name, BUILT_IN)
    class_name = "".join(part.capitalize() for part in re.split("[-_]", name))
    words = {
        "name": name,
        "module": module,
        "class_name": class_name,
        "with_model": " --model tiny" if with_model else "",
        "import_model": "from pz_agents.models import load_model\n" if with_model else "",
        "load": (
            'load_agent(AGENT, model=load_model("tiny"))' if with_model else "load_agent(AGENT)"
        ),
    }
    words["train"] = _TRAIN.format(**words) if learning else ""
    files = {
        f"{module}.py": "agent" + "_learning" * learning + "_with_model" * with_model,
        f"test_{module}.py": "test",
        "pyproject.toml": "pyproject",
        "README.md": "readme",
    }
    templates = resources.files("pz_bench") / "templates" / "agent"
    return write_folder(parent / name, templates, files, words)
