"""Lets the processes that tests start begin and end sooner; nothing of pz is changed.

Some 150 of them import transformers. Each would read its 3,000 files twice to list their names, and
import SciPy's optimizers for a loss of object detection. Here the list is kept like bytecode, and
transformers runs as it does without SciPy. Tests that set ``PYTHONPATH`` anew run without this.
"""

import atexit
import gc
import marshal
import os
import sys
from importlib.machinery import PathFinder, SourceFileLoader


class ImportUtils(SourceFileLoader):
    """Finds and loads the module of transformers that decides what it imports."""

    @classmethod
    def find_spec(cls, name, path, target=None):
        """Return the usual spec with this loader; None for other modules."""
        if name != "transformers.utils.import_utils":
            return None
        spec = PathFinder.find_spec(name, path)
        spec.loader = cls(name, spec.origin)
        return spec

    def exec_module(self, module):
        """Run the module and replace two of its functions."""
        from pathlib import Path

        super().exec_module(module)
        scan = module.create_import_structure_from_path
        models = Path(self.path).parents[1] / "models"
        kept = Path(__file__).with_name("__pycache__") / f"names-{models.stat().st_mtime_ns}"

        def scan_once(path):
            if Path(path) not in (models, models / "__init__.py"):
                return scan(path)
            if not kept.exists():
                kept.parent.mkdir(exist_ok=True)
                part = kept.with_suffix(f".{os.getpid()}")
                part.write_bytes(marshal.dumps(scan(path)))
                part.replace(kept)
            return marshal.loads(kept.read_bytes())

        module.create_import_structure_from_path = scan_once
        module.is_scipy_available = lambda: False


@atexit.register
def leave_objects():
    """End as `pz-agents` does; see ``skip_collection_at_exit``."""
    gc.freeze()
    if "triton" in sys.modules:
        sys.stderr.flush()
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)


sys.meta_path.insert(0, ImportUtils)
os.fsync = os.fstat  # as in conftest.py

if "PZ_TEST_FORK_SERVER" in os.environ and sys.argv[0].endswith("/workers/default_worker.py"):
    import fork_server

    fork_server.replace_ray_worker()

if "PZ_TEST_AS_MACOS" in os.environ:
    import as_macos

    as_macos.install()
