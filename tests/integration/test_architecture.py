"""The house rules that a parser can see: import direction, and who may import which library."""

import ast
import functools
import graphlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FLOORS = ("pz_envs", "pz_agents", "pz_bench")
ONLY_IN = {
    "trl": ("pz_agents/llm_rl/", "pz_agents/models/chat/tool_calls.py"),
    "ray": "pz_agents/runtime/",
    "vllm": "pz_agents/models/vllm/",
}
LAYERS = (
    "runtime config cpu errors interrupt methods types _event_loop _interleave _user_code",
    "sdk prompting rollout models serving protocols migrate",
    "algorithms data policy_records",
    "training settings learner cluster",
    "llm_rl experience",
    "search worldmodel acting priors",
    "unizero planner go_explore",
    "priorzero",
    "baselines pretraining",
    "__init__ entrance cli tune commands evaluation",
)
SOURCES = sorted(path for floor in FLOORS for path in (ROOT / floor).rglob("*.py"))


@functools.cache
def imported_modules(path: Path) -> set[str]:
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
            names.add(node.module)
    return {name.split(".")[0] for name in names}


def room(module: str) -> str:
    """Return the folder, or the file at a package's top, that a module is in."""
    return ".".join(module.split(".")[:2])


def rooms_imported(path: Path) -> Iterator[str]:
    """Yield the rooms that a file imports, but those for type checkers alone."""
    tree = ast.parse(path.read_text())
    for branch in ast.walk(tree):
        if isinstance(branch, ast.If) and "TYPE_CHECKING" in ast.unparse(branch.test):
            branch.body = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (room(alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield from (room(f"{node.module}.{alias.name}") for alias in node.names)


def module_of(path: Path) -> str:
    return relative(path).removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def files_imported(source: str, modules: set[str]) -> set[str]:
    """Return which of ``modules`` the source imports, in functions and for type checkers too."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "imports are absolute"
            for alias in node.names:
                inner = f"{node.module}.{alias.name}"
                names.add(inner if inner in modules else node.module)
    return names & modules


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def test_there_are_sources_to_look_at():
    assert len(SOURCES) > 20


def test_a_lower_floor_never_imports_a_higher_one():
    for path in SOURCES:
        floor = FLOORS.index(relative(path).split("/")[0])
        assert not imported_modules(path) & set(FLOORS[floor + 1 :]), path


def test_folders_import_each_other_in_one_direction():
    rooms: dict[str, set[str]] = {}
    for path in SOURCES:
        module = relative(path).removesuffix(".py").replace("/", ".")
        rooms.setdefault(room(module), set()).update(rooms_imported(path))
    for name, imported in rooms.items():
        imported &= rooms.keys() - {name}
    order = list(graphlib.TopologicalSorter(rooms).static_order())  # raises CycleError
    assert order.index("pz_agents.models") < order.index("pz_agents.training")


def test_imports_in_functions_and_for_type_checkers_count():
    source = "if TYPE_CHECKING:\n    from a import b\ndef f():\n    from a.c import name"
    assert files_imported(source, {"a", "a.b", "a.c"}) == {"a.b", "a.c"}


def test_files_import_each_other_in_no_circle():
    paths = {module_of(path): path for path in SOURCES}
    modules = set(paths)
    graph = {name: files_imported(paths[name].read_text(), modules) - {name} for name in modules}
    order = list(graphlib.TopologicalSorter(graph).static_order())  # raises CycleError
    assert order.index("pz_agents.learner.updater") < order.index("pz_agents.llm_rl.trainer")


@pytest.mark.parametrize("package", ["pz_agents", "pz_bench"])
def test_a_package_has_few_files_at_its_top(package):
    assert len({path.stem for path in (ROOT / package).glob("*.py")} - {"migrate"}) <= 12


# The files that open stored data. All others know today's format alone.
MIGRATION_IMPORTERS = {
    "pz_envs.migrate": """
        pz_agents/migrate.py pz_envs/alfworld/env.py pz_envs/datasets.py pz_envs/webshop/env.py
    """,
    "pz_agents.migrate": """
        pz_agents/planner/warm_start/state.py
        pz_agents/planner/agent.py pz_agents/unizero/agent.py
        pz_agents/planner/policy.py pz_agents/policy_records/play.py
        pz_agents/policy_records/runs.py
        pz_agents/priors/training/loss.py pz_agents/priorzero/ppo/learner.py
        pz_agents/rollout/store.py pz_agents/sdk/stored_objects.py
        pz_agents/training/resuming.py
        pz_agents/training/verdict/__init__.py pz_agents/training/weights_once.py
        pz_agents/unizero/replay_files.py pz_bench/migrate.py
    """,
    "pz_bench.migrate": """
        pz_bench/store/cells.py pz_bench/store/episodes.py pz_bench/store/suites.py
    """,
}


@pytest.mark.parametrize("module", MIGRATION_IMPORTERS)
def test_only_listed_files_import_a_migration(module):
    files = {relative(path) for path in SOURCES if files_imported(path.read_text(), {module})}
    assert files == set(MIGRATION_IMPORTERS[module].split())


def layer_of(name: str) -> int:
    layers = [number for number, names in enumerate(LAYERS, 1) if name in names.split()]
    assert layers, f"pz_agents/{name} has no layer; add it here and to docs/architecture.md"
    return layers[0]


def test_a_layer_imports_only_itself_and_those_below():
    for path in (ROOT / "pz_agents").rglob("*.py"):
        name = relative(path).split("/")[1].removesuffix(".py")
        layer = layer_of("cli" if path.name == "cli.py" else name)
        for imported in rooms_imported(path):
            package, _, other = imported.partition(".")
            if package == "pz_agents" and other:
                assert layer_of(other) <= layer, f"{relative(path)} imports {imported}"


@pytest.mark.parametrize(
    ("folder", "others"),
    [
        ("unizero", "planner go_explore"),
        ("planner", "unizero go_explore"),
        ("go_explore", "planner"),
    ],
)
def test_world_models_stay_apart(folder, others):
    for path in (ROOT / "pz_agents" / folder).rglob("*.py"):
        if relative(path) != "pz_agents/unizero/warm_start.py":  # it serves stored runs
            apart = {f"pz_agents.{name}" for name in others.split()}
            assert not apart & {*rooms_imported(path)}, path


def test_nothing_imports_baselines():
    for path in SOURCES:
        if room(module_of(path)) != "pz_agents.baselines":
            assert "pz_agents.baselines" not in rooms_imported(path), path


def test_a_library_is_imported_only_in_its_room():
    for path in SOURCES:
        name = relative(path)
        for library in imported_modules(path) & set(ONLY_IN):
            assert name.startswith(ONLY_IN[library]), f"{name} imports {library}"


def test_the_ground_floor_needs_no_torch():
    for path in (ROOT / "pz_envs").rglob("*.py"):
        assert not imported_modules(path) & {"torch", "transformers", "pydantic"}, path


def test_only_command_lines_print():
    printed = [
        f"{relative(path)}:{node.lineno}"
        for path in SOURCES
        if path.name != "cli.py"
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "print"
    ]
    assert printed == []


# What changes a whole process, and the files that may use it. These lists may only shrink.
PROCESS_WIDE = {
    r"(import|from) ctypes": """
        pz_agents/runtime/_gpus.py pz_envs/jericho/_guards.py pz_envs/jericho/console.py
        pz_envs/jericho/engine.py pz_envs/jericho/probe.py
    """,
    r"addaudithook": "pz_agents/sdk/dry_run.py pz_bench/cell/contents.py pz_envs/_audit_hook.py",
    r"meta_path|path_hooks|__import__ ?=": "pz_envs/user_modules.py",
    r"\bgc\.(disable|enable|freeze|unfreeze|set_)|from gc ": """
        pz_agents/cpu/quick_exit.py pz_agents/runtime/_interface.py pz_agents/sdk/_fork_server.py
        pz_agents/sdk/dry_run.py pz_bench/cli.py pz_bench/runner/cell_process.py pz_envs/cli.py
        pz_envs/imports.py pz_envs/process_child.py
    """,
}


@pytest.mark.parametrize("pattern", PROCESS_WIDE, ids=["ctypes", "audit", "import", "gc"])
def test_only_listed_files_change_the_process(pattern):
    files = {relative(path) for path in SOURCES if re.search(pattern, path.read_text("utf-8"))}
    assert files == set(PROCESS_WIDE[pattern].split())
