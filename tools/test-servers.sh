#!/usr/bin/env bash
# Plays through real servers, llama.cpp's and vLLM's, on a CPU and on loopback only. It installs
# what is missing and fetches SmolLM2-135M-Instruct. Further arguments go to pytest, such as
# `-k llama`. Safe to run again.
#   SERVERS_HOME=FOLDER   another place for the model and for llama.cpp (.venv-servers)
#   VLLM_VENV=FOLDER      another place for vLLM (.venv-vllm)
set -euo pipefail
cd "$(dirname "$0")/.."
export SERVERS_HOME=${SERVERS_HOME:-$PWD/.venv-servers} VLLM_VENV=${VLLM_VENV:-$PWD/.venv-vllm}
export PATH=$PWD/.venv/bin:$PATH:$SERVERS_HOME/llama/bin HF_HUB_DISABLE_TELEMETRY=1

if ! command -v llama-server >/dev/null; then
  conda=$(command -v micromamba || command -v mamba || command -v conda) || {
    echo "llama-server is not on the PATH. Install llama.cpp, or micromamba to fetch it." >&2
    exit 2
  }
  "$conda" create --yes --quiet --prefix "$SERVERS_HOME/llama" --override-channels -c conda-forge llama.cpp
fi
llama-server --version 2>&1 | sed -n 's/^version:/llama.cpp/p'
bash tools/install-vllm.sh "$VLLM_VENV"
python tests/servers/small_model.py "$SERVERS_HOME/model"
exec python -m pytest -q --timeout 900 tests/servers "$@"
