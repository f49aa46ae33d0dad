#!/usr/bin/env bash
# Two environments of other projects in one table: an OpenEnv server, and a game of the TALES suite.
#
#   bash examples/foreign_envs.sh [more options of pz-bench run]
#
# Run it with pz's Python environment active; the game needs Java. The packages come from PyPI into
# a temporary folder. Results go to runs/foreign/. PORT is the server's (8000).
set -euo pipefail
folder=$(mktemp -d) port=${PORT:-8000}
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$folder"' EXIT
uv() { python -m uv --quiet "$@"; }

echo "Installing openenv and tale-suite" >&2
uv venv --python "$(command -v python)" "$folder/openenv"
uv pip install --python "$folder/openenv" openenv
# tale-suite asks for many packages that this game does not need.
uv pip install --python "$(command -v python)" --target "$folder/tales" \
  --no-deps tale-suite==1.0.0rc2 textworld-express py4j orjson termcolor

echo "Starting the environment that 'openenv init' writes" >&2
# Without uv on the path it makes no lock file, which is not needed here.
PATH=$folder/openenv/bin openenv init echo_env --output-dir "$folder" >/dev/null
"$folder/openenv/bin/uvicorn" server.app:app --app-dir "$folder/echo_env" --port "$port" \
  --log-level error &
until (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
  kill -0 $!
  sleep 0.5
done

# TALES warns of each of its other games, whose packages are missing.
export PYTHONPATH=$folder/tales${PYTHONPATH:+:$PYTHONPATH} PYTHONWARNINGS=ignore:::tales
mkdir -p runs/foreign && cd runs/foreign
pz-bench run -a random -a zeroshot --model tiny -n 4 --set max_turns=20 --set name=foreign \
  -e "openenv:http://localhost:$port" -e tales:tales/TWXCookingWorld-v0 "$@"
