#!/usr/bin/env bash
# Makes .venv from nothing: system packages where it may, a CPU torch unless a GPU is there, and the
# three packages editable. `install.sh bench` installs what the first table needs; without a word it
# adds the other engines, Ray and the tools that the Makefile calls. Safe to run again; the Makefile
# runs it only when a pin or a pyproject.toml changed.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf '\033[1m[install]\033[0m %s\n' "$*"; }

missing_packages() {
  command -v gcc >/dev/null || echo gcc
  command -v g++ >/dev/null || echo g++
  command -v make >/dev/null || echo make
  java -version >/dev/null 2>&1 || echo default-jre-headless
  command -v python3 >/dev/null || echo python3
  python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv
}

packages=$(missing_packages | tr '\n' ' ')
if [ -n "${packages// /}" ]; then
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    say "installing system packages: $packages"
    apt-get update -qq
    # shellcheck disable=SC2086  (a list of words on purpose)
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages
  else
    say "missing system packages, and no right to install them: $packages"
    say "run: sudo apt-get install -y $packages"
    case " $packages" in *" gcc "*|*" make "*|*" python3"*) exit 1 ;; esac
    say "going on without (Java is needed by ScienceWorld alone)"
  fi
fi

# The system's Python comes first if it has venv and headers: it is an optimized build, and pyenv's is
# not. For another one, make .venv with it beforehand.
python=/usr/bin/python3.11
if ! [ -f /usr/include/python3.11/Python.h ] || ! "$python" -c 'import ensurepip' 2>/dev/null; then
  python=$(command -v python3.11 || command -v python3)
fi
"$python" - <<'CHECK' || { say "pz needs Python 3.11 or newer; found $("$python" --version)"; exit 1; }
import sys
sys.exit(sys.version_info < (3, 11))
CHECK

[ -x .venv/bin/python ] || { say "creating .venv with $("$python" --version)"; "$python" -m venv .venv; }
pip=(.venv/bin/python -m pip --disable-pip-version-check install --quiet --no-compile -c constraints.txt)
"${pip[@]}" uv
# Jericho asks for spaCy (234 MB), which pz never calls.
echo spacy > .venv/excluded.txt
uv=(.venv/bin/uv pip install --quiet --python .venv/bin/python -c constraints.txt --excludes .venv/excluded.txt)

torch_index=()
if ! nvidia-smi -L >/dev/null 2>&1; then
  cpu_wheels=https://download.pytorch.org/whl/cpu
  if .venv/bin/python -c "import urllib.request as u; u.urlopen('$cpu_wheels/torch/', timeout=5)" 2>/dev/null; then
    torch_index=(--index-url "$cpu_wheels")
  fi
fi
say "installing torch ($(nvidia-smi -L >/dev/null 2>&1 && echo GPU || echo CPU)): some 200 MB, a GPU's 3 GB"
"${pip[@]}" ${torch_index[@]+"${torch_index[@]}"} "$(grep -E '^torch==' constraints.txt)"

if [ "${1:-all}" = bench ]; then
  say "installing pz-envs, pz-agents, pz-bench and Jericho's interpreter"
  "${uv[@]}" -e './pz_envs[jericho]' -e ./pz_agents -e ./pz_bench
else
  say "installing pz-envs, pz-agents, pz-bench, every engine and the tools of 'make test'"
  "${uv[@]}" -e './pz_envs[jericho]' -e './pz_agents[openai,ray]' -e ./pz_bench \
    pytest pytest-timeout pytest-xdist hypothesis hatchling ruff mypy types-PyYAML \
    py4j tatsu networkx more_itertools hashids mementos prompt_toolkit termcolor tqdm
  # These ask for more than pz calls: rliable for a plotting stack, where the tests use its metrics.
  "${uv[@]}" --no-deps textworld alfworld scienceworld rliable
  # ALFWorld's reference engine plans with Fast Downward, compiled here; our own does without.
  say "compiling Fast Downward (minutes)"
  PATH="$PWD/.venv/bin:$PATH" "${uv[@]}" --no-deps fast-downward-textworld ||
    say "no Fast Downward: ALFWorld's reference engine is left out"
  # The first table does without: it imports little of this. Some packages ship files that do not compile.
  say "compiling Python's bytecode"
  .venv/bin/python -W ignore -m compileall -qq -j 0 .venv/lib || true
fi
say "done: $(du -sh .venv | cut -f1) in .venv"
