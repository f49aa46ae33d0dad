# make bench   install, train the six methods briefly, and print their table
# make games   measure what the table `games` lacks, and publish it
# make test    install, run ruff and the quick tests of the core folders
# make test-fast  the quick tests of all folders
# make test-part PART=bench   the quick and slow tests of one part; see .ci/run
# make test-slow  the slow tests that are in no gate
# make test-gated   the slow tests of each gate whose inputs have changed, or of GATES="ray ranks";
#                   some need a network; see tests/support/gates.py
# make test-combinations SEED=N   short trainings of a pairwise array of settings
# make test-all   lint and every test, with the sweeps, which repeat one with more seeds and inputs
# make test-gpu   the tests that need a CUDA card
# make docs    the site, in site/;  make test-docs runs every snippet of README and docs
# make test-vllm   the vLLM backend for real, on a CPU, in an environment of its own
# make test-servers   play through llama.cpp's and vLLM's servers, on a CPU
# make test-frameworks   agents of LangChain, DSPy and others, in an environment of their own
# make figures the speeds in benchmarks/README.md, measured anew
# make lint    ruff's checks and format on all code, mypy on the source

SHELL := /bin/bash
BIN := .venv/bin
# The same verdict on every platform.
MYPY := $(BIN)/mypy --platform linux
PARALLEL := -nauto --dist=worksteal
PYTEST = $(BIN)/pytest $(PARALLEL) -m "$(SELECTED)" $(PYTEST_FLAGS)
INSTALLED := .venv/.installed
# The first table needs less than the tests: no Ray, no compiler runs of minutes.
FOR_BENCH := $(if $(wildcard $(INSTALLED)),$(INSTALLED),.venv/.installed-bench)
export OMP_NUM_THREADS ?= 1
export TOKENIZERS_PARALLELISM ?= false
# Else every cell's process would compile again what the install left as source.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: bench games test test-all test-part test-remaining test-fast test-slow test-gated test-combinations test-gpu test-vllm test-servers test-frameworks test-docs docs figures lint ruff format clean install

install: $(INSTALLED)

$(INSTALLED): .python-version constraints.txt tools/install.sh pz_envs/pyproject.toml pz_agents/pyproject.toml pz_bench/pyproject.toml
	@bash tools/install.sh
	@touch $@

.venv/.installed-bench: .python-version constraints.txt tools/install.sh pz_envs/pyproject.toml pz_agents/pyproject.toml pz_bench/pyproject.toml
	@bash tools/install.sh bench
	@touch $@

bench: $(FOR_BENCH)
	@echo "fetching ALFWorld's games (37 MB), unless they are here"
	@$(BIN)/pz-envs data get alfworld >/dev/null 2>&1 || \
		echo "the download failed, so ALFWorld is left out. To see why: $(BIN)/pz-envs data get alfworld"
	@$(BIN)/pz-bench run --matrix small-grid --suite quickstart --out runs/leaderboards
	@echo "published, with three seeds and longer training: leaderboards/grid.md"
	@echo "add your row to that table: $(BIN)/pz-bench add ./my_agent.py"

# A trained cell runs again if a file of its working folder changes, so it gets one with only the games.
games: $(INSTALLED)
	@$(BIN)/pz-bench merge leaderboards/games.tar.xz --runs runs/games-store
	@mkdir -p runs/games/benchmarks && ln -sfn ../../../benchmarks/games runs/games/benchmarks/games
	@cd runs/games && ../../$(BIN)/pz-bench run --matrix games --runs ../games-store --out ../leaderboards
	@rm -f runs/games.tar.xz && $(BIN)/pz-bench pack runs/games.tar.xz --suite games --runs runs/games-store
	@mv runs/games.tar.xz leaderboards/
	@$(BIN)/python tools/leaderboards.py games

test test-fast test-remaining: SELECTED := not slow and not sweep
test-slow: SELECTED := slow and not gated and not sweep
test-all: SELECTED :=
test-part: SELECTED := not sweep
# The quick tests that `test` leaves.
test-remaining: PYTEST += --part non-core

test: ruff
	@$(PYTEST) --part core

test-part: $(INSTALLED)
	@$(PYTEST) --part "$(PART)"

# mypy uses one core, so it runs beside the tests. Either one fails the target.
test-all: ruff test-combinations
test-all test-remaining: $(INSTALLED)
	@$(MYPY) > .venv/mypy.log 2>&1 & mypy=$$!; \
	$(PYTEST); tests=$$?; \
	wait $$mypy; types=$$?; cat .venv/mypy.log; exit $$((tests ? tests : types))

test-fast test-slow: $(INSTALLED)
	@$(PYTEST)

test-gated: $(INSTALLED)
	@$(BIN)/python tests/support/gates.py $(GATES) -- $(PARALLEL) $(PYTEST_FLAGS)

SEED ?= 0
test-combinations: $(INSTALLED)
	@$(BIN)/python tests/combinations/run.py --seed $(SEED)

test-gpu: $(INSTALLED)
	@$(BIN)/python -c 'import sys, torch; sys.exit(0 if torch.cuda.is_available() else "torch sees no GPU")'
	@$(BIN)/pytest -m gpu tests/agents

test-vllm:
	@bash tools/test-vllm.sh

test-servers: $(INSTALLED)
	@bash tools/test-servers.sh

test-frameworks: $(INSTALLED)
	@bash tools/test-frameworks.sh

docs: $(INSTALLED)
	@$(BIN)/pip install -q -c constraints.txt mkdocs-material mkdocs-redirects 'mkdocstrings[python]'
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

test-docs: $(INSTALLED)
	@$(BIN)/pip install -q -c constraints.txt mkdocs-material mkdocs-redirects 'mkdocstrings[python]'
	@PZ_DOCS=all NO_MKDOCS_2_WARNING=1 $(BIN)/pytest $(PARALLEL) tests/docs

figures: $(INSTALLED)
	@$(BIN)/python benchmarks/figures.py

lint: ruff
	@$(MYPY)

ruff: $(INSTALLED)
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .

format: $(INSTALLED)
	@$(BIN)/ruff check --fix --quiet .
	@$(BIN)/ruff format .

clean:
	rm -rf .venv .pytest_cache .mypy_cache .ruff_cache
