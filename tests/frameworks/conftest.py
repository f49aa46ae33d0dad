"""These tests need other frameworks: `make test-frameworks` runs them."""

import os

collect_ignore_glob = [] if "FRAMEWORKS_PYTHON" in os.environ else ["test_*.py"]
