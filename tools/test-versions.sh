#!/usr/bin/env bash
# Installs the lowest or the newest versions that the packages allow, in an environment of their
# own (.venv-lowest, .venv-newest). Then starts the commands, trains briefly, and measures a table.
# With `lowest`, torch keeps its pinned version. Delete the environment to choose versions anew.
#   bash tools/test-versions.sh lowest|newest [STAGE ...]
#   STAGE                  install, commands, train, table or ray; all by default
#   VERSIONS_VENV=FOLDER   another place for the environment
#   TORCH_INDEX=URL        where torch comes from, such as the index of its CPU builds
set -euo pipefail
cd "$(dirname "$0")/.."
versions=${1:-}
case $versions in
  lowest) resolution=lowest-direct torch=$(grep '^torch==' constraints.txt) ;;
  newest) resolution=highest torch=torch ;;
  *) echo "usage: $0 lowest|newest [STAGE ...]" >&2; exit 2 ;;
esac
shift
[ $# -gt 0 ] || set -- install commands train table ray
root=$PWD
venv=${VERSIONS_VENV:-$root/.venv-$versions}
[ -d "$venv" ] || python3 -m venv "$venv"
venv=$(cd "$venv" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
export PATH=$venv/bin:$PATH PZ_CACHE=$scratch/cache PZ_OFFLINE=1 OMP_NUM_THREADS=1
unset PYTHONPATH PZ_DATA

stage_install() {
  local pip=(python -m pip --disable-pip-version-check install --quiet --no-compile --no-deps)
  "${pip[@]}" uv
  "${pip[@]}" ${TORCH_INDEX:+--index-url "$TORCH_INDEX"} "$torch"
  uv pip install --python "$venv/bin/python" --resolution "$resolution" "$torch" \
    -e "$root/pz_envs" -e "$root/pz_agents[ray]" -e "$root/pz_bench"
}

stage_commands() {
  for program in pz-envs pz-agents pz-bench; do
    $program --version
    $program --help >/dev/null
  done
  pz-envs list >/dev/null
  pz-agents train --help >/dev/null
  pz-bench run --help >/dev/null
}

stage_train() {
  # The rewards of a group must differ, or GRPO takes no optimizer step.
  echo 'def reward(completions): return [i % 2 for i in range(len(completions))]' >reward.py
  pz-agents train --algorithm grpo --preset smoke --model tiny --env pz/Countdown-v0 --steps 2 \
    --set reward_function=reward.py:reward --set lora_rank=2 --out grpo
  pz-agents train --algorithm priorzero --preset smoke --env pz/NumberLine-v0 --steps 2 --out priorzero
}

stage_table() {
  pz-bench run --agent random --agent zeroshot --model tiny --env pz/NumberLine-v0 --episodes 2
}

stage_ray() {
  pz-agents train --algorithm grpo --preset smoke --model tiny --env pz/Countdown-v0 --steps 2 \
    --runtime ray --out on-ray
}

for stage in "$@"; do
  echo "== $stage"
  "stage_$stage"
done
echo "passed with the $versions versions: $*"
