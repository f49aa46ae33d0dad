#!/usr/bin/env bash
# Runs agents of other frameworks through pz. The frameworks get an environment of their own
# (.venv-frameworks), and pz stays in its usual one. Further arguments go to pytest.
#   FRAMEWORKS_VENV=FOLDER   another place for the environment
set -euo pipefail
cd "$(dirname "$0")/.."
venv=${FRAMEWORKS_VENV:-$PWD/.venv-frameworks}
pins=tools/requirements-frameworks.txt
export PATH=$PWD/.venv/bin:$PATH
unset ANTHROPIC_API_KEY ANTHROPIC_AUTH_TOKEN  # a script with both vendors' clients would keep them

if ! cmp -s "$pins" "$venv/.installed"; then
  echo "installing the frameworks in $venv"
  python -m venv "$venv"
  "$venv/bin/python" -m pip --disable-pip-version-check install --quiet --requirement "$pins"
  cp "$pins" "$venv/.installed"
fi

FRAMEWORKS_PYTHON=$venv/bin/python exec python -m pytest -q tests/frameworks "$@"
