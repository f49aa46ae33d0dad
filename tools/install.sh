#!/usr/bin/env bash
# Makes .venv from nothing: system packages where it may, a CPU torch unless a GPU is there, and the
# three packages editable. A GPU also gets Triton and what compiles its kernels, but no vLLM.
# `install.sh bench` installs what the first table needs; without a word it adds the other engines,
# Ray and the tools that the Makefile calls. Safe to run again; the Makefile runs it only when a pin
# or a pyproject.toml changed.
#
# An engine that cannot be built is left out, unless PZ_ALL_ENGINES=1. Written for macOS's bash 3.2.
set -euo pipefail
cd "$(dirname "$0")/.."
scope=${1:-all}
system=$(uname -s)
read -r tested < .python-version
device=CPU
if nvidia-smi -L >/dev/null 2>&1; then device=GPU; fi

say() { printf '\033[1m[install]\033[0m %s\n' "$*"; }

# Prints the command that installs a Python, its headers, a compiler or Java on this platform.
advice() {
  case "$system $1" in
    "Darwin python") echo "brew install python@$tested" ;;
    "Darwin compiler") echo "xcode-select --install" ;;
    "Darwin java") echo "brew install --cask temurin" ;;
    *\ python) echo "uv python install $tested" ;;
    *) if command -v dnf >/dev/null; then echo "sudo dnf install $(rpm_packages "$1")"
       else echo "sudo apt-get install $(deb_packages "$1")"; fi ;;
  esac
}
deb_packages() {
  case $1 in
    compiler) echo gcc g++ make ;;
    java) echo default-jre-headless ;;
    headers) echo "python$(python_version)-dev" ;;
  esac
}
rpm_packages() {
  case $1 in
    compiler) echo gcc gcc-c++ make ;;
    java) echo java-latest-openjdk-headless ;;
    headers) echo "python$(python_version)-devel" ;;
  esac
}
python_version() { "$python" -c 'import sysconfig; print(sysconfig.get_python_version())'; }

is_supported() { "$1" -c 'import sys, ensurepip; sys.exit(sys.version_info < (3, 14))' 2>/dev/null; }

# Prints the first Python that is new enough. For another one, make .venv beforehand.
find_python() {
  local name
  for name in .venv/bin/python "python$tested" python3 python3.15 python \
    /opt/homebrew/bin/python3 /usr/local/bin/python3; do
    if is_supported "$name"; then
      echo "$name"
      return
    fi
  done
  return 1
}

has() {
  case $1 in
    compiler) gcc --version && g++ --version && make --version ;;
    java) [ "$scope" = bench ] || java -version ;;
    headers) [ $device = CPU ] ||
      [ -f "$("$python" -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" ] ;;
  esac >/dev/null 2>&1
}

python=$(find_python) || {
  say "pz needs Python 3.14 or newer, with venv; python3 is: $(python3 --version 2>&1 || true)"
  say "get it: $(advice python), or see https://www.python.org/downloads/"
  exit 1
}
packages=
for need in compiler java headers; do has $need || packages="$packages $(deb_packages $need)"; done
if [ -n "$packages" ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
  say "installing system packages:$packages"
  # shellcheck disable=SC2086  (a list of words on purpose)
  { apt-get update -qq &&
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages; } ||
    say "apt-get failed"
fi
has compiler || say "no C compiler, which Jericho, TextWorld and Triton need. Get it: $(advice compiler)"
has headers || say "no Python.h, which Triton needs for a GPU's kernels. Get it: $(advice headers)"
has java || say "no Java, which ScienceWorld and TextWorldExpress need. Get it: $(advice java)"

[ "$python" = .venv/bin/python ] || {
  # venv would keep the interpreter that is there.
  if .venv/bin/python -c '' 2>/dev/null; then
    say "pz needs Python 3.14 or newer, and .venv has an earlier one. Delete it: make clean"
    exit 1
  fi
  say "creating .venv with $("$python" --version)"
  "$python" -m venv .venv
}
pip=(.venv/bin/python -m pip --disable-pip-version-check install --quiet --no-compile -c constraints.txt)
"${pip[@]}" uv
# Jericho asks for spaCy (234 MB), which pz never calls.
echo spacy > .venv/excluded.txt
uv=(.venv/bin/uv pip install --quiet --python .venv/bin/python -c constraints.txt --excludes .venv/excluded.txt)

torch_index=()
if [ "$system" = Linux ] && [ $device = CPU ]; then
  cpu_wheels=https://download.pytorch.org/whl/cpu
  if .venv/bin/python -c "import urllib.request as u; u.urlopen('$cpu_wheels/torch/', timeout=5)" 2>/dev/null; then
    torch_index=(--index-url "$cpu_wheels")
  fi
fi
# A build for CPUs satisfies the pin too, so pip would keep it.
if [ $device = GPU ] && .venv/bin/python -c 'import sys, torch; sys.exit(bool(torch.version.cuda))' 2>/dev/null; then
  say "removing torch's build for CPUs"
  .venv/bin/uv pip uninstall --quiet --python .venv/bin/python torch
fi
say "installing torch ($device): some 200 MB, a GPU's 3 GB"
"${pip[@]}" ${torch_index[@]+"${torch_index[@]}"} "$(grep -E '^torch==' constraints.txt)" || {
  [ "$system" != Darwin ] || say "torch needs macOS 14 or newer, Apple silicon, and a Python for arm64"
  exit 1
}
if [ $device = GPU ] && ! .venv/bin/python -c 'import sys, torch; sys.exit(not torch.cuda.is_available())'; then
  say "torch cannot use the GPU, so pz would train on the CPU. It needs a driver for CUDA 13: see nvidia-smi"
fi
# torch's build for CPUs comes without Triton, in whose interpreter the tests run the GPU's kernels.
if [ "$system" = Linux ] && { [ $device = GPU ] || [ "$scope" != bench ]; }; then
  "${uv[@]}" triton
fi

# engine WHAT ARGUMENTS...: installs a package that may have to be compiled here.
engine() {
  local what=$1
  shift
  PATH="$PWD/.venv/bin:$PATH" "${uv[@]}" "$@" && return
  [ "${PZ_ALL_ENGINES:-0}" != 1 ] || exit 1
  say "$what could not be installed and is left out. To try again: bash tools/install.sh $scope"
}

if [ "$scope" = bench ]; then
  say "installing pz-envs, pz-agents, pz-bench, ScienceWorld and Jericho's interpreter"
  "${uv[@]}" -e './pz_envs[scienceworld]' -e ./pz_agents -e ./pz_bench
  engine Jericho jericho
else
  say "installing pz-envs, pz-agents, pz-bench, every engine and the tools of 'make test'"
  "${uv[@]}" -e ./pz_envs -e ./pz_agents -e ./pz_bench \
    pytest pytest-timeout pytest-xdist hypothesis anthropic hatchling ruff mypy types-PyYAML \
    nbclient nbformat ipykernel \
    py4j tatsu networkx more_itertools hashids mementos prompt_toolkit termcolor tqdm \
    nltk chess python-dotenv requests websockets
  # These ask for more than pz calls: rliable for a plotting stack, where the tests use its metrics.
  "${uv[@]}" --no-deps alfworld scienceworld rliable textworld-express textarena
  engine Ray -e ./pz_envs -e './pz_agents[ray]' # it has no build for Python 3.15 yet
  engine bitsandbytes -e ./pz_envs -e './pz_agents[qlora]'
  engine Jericho jericho
  engine TextWorld --no-deps textworld
  engine Minigrid minigrid
  # ALFWorld's reference engine plans with Fast Downward, compiled here; our own does without.
  if .venv/bin/uv pip show --quiet --python .venv/bin/python textworld; then
    say "compiling Fast Downward (minutes)"
    # Its build always adds -g, which takes a third of the time. GCC's -gtoggle undoes that.
    flags=${CXXFLAGS:-}
    case $(${CXX:-c++} --version 2>/dev/null) in *"Free Software"*) flags="$flags -gtoggle" ;; esac
    CXXFLAGS=$flags PZ_ALL_ENGINES=0 engine "Fast Downward" --no-deps fast-downward-textworld
  fi
  # The first table does without: it imports little of this. Some packages ship files that do not
  # compile. What the tests hardly import is left to Python, which compiles it when it is needed.
  say "compiling Python's bytecode"
  rare='/(tests?|testing|debugpy|jedi|pip|mypyc?|transformers/models|ray/(rllib|serve|data)|torch/(_inductor|onnx))/'
  .venv/bin/python -W ignore -m compileall -qq -j 0 -x "site-packages(/.*)?$rare" .venv/lib || true
fi
say "done: $(du -sh .venv | cut -f1) in .venv"
