#!/bin/bash
# Starts Ray on all nodes of a SLURM job, and runs one command on the first:
#
#   sbatch examples/cluster.sbatch pz-agents train ... --runtime ray:auto
#   sbatch examples/cluster.sbatch pz-bench run ... --ray auto
#
# Submit it again to go on after a time limit. Options of sbatch override the lines below.
#SBATCH --job-name=pz
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --gpus-per-node=8
#SBATCH --cpus-per-task=64
#SBATCH --mem=0
#SBATCH --time=24:00:00
#SBATCH --signal=B:TERM@600
set -euo pipefail

: "${1:?name a command: sbatch cluster.sbatch pz-agents train ...}"
mapfile -t nodes < <(scontrol show hostnames "${SLURM_JOB_NODELIST:?submit this script with sbatch}")
port=${RAY_PORT:-6379}
# Without a token, anyone who reaches the port can run code as you.
RAY_AUTH_TOKEN=$(python -c 'import secrets; print(secrets.token_hex(32))')
export RAY_AUTH_MODE=token RAY_AUTH_TOKEN RAY_ADDRESS=${nodes[0]}:$port

# start_ray NODE OPTIONS...: SLURM ends it with the job.
start_ray() {
  srun --nodes=1 --ntasks=1 --cpus-per-task="$SLURM_CPUS_PER_TASK" --nodelist="$1" \
    ray start --block --disable-usage-stats --num-cpus="$SLURM_CPUS_PER_TASK" "${@:2}" &
}

# wait_for_nodes COUNT: gives up after five minutes.
wait_for_nodes() {
  timeout 300 python - "$1" <<'PYTHON' || { echo "Ray did not start on $1 node(s)" >&2; exit 1; }
import contextlib, sys, time
import ray

while not ray.is_initialized() or len(ray.nodes()) < int(sys.argv[1]):
    time.sleep(1)
    with contextlib.suppress(ConnectionError, RuntimeError):
        ray.init(ignore_reinit_error=True, logging_level="ERROR")
PYTHON
}

start_ray "${nodes[0]}" --head --port="$port" --include-dashboard=false
wait_for_nodes 1
for node in "${nodes[@]:1}"; do
  start_ray "$node" --address="$RAY_ADDRESS"
done
wait_for_nodes "${#nodes[@]}"

# exec, so that SLURM's signal before the time limit reaches pz.
exec "$@"
