"""Protocols as data: their rules and prompts, and the measured row in the published table."""

import csv
import hashlib
import itertools
import json
import os
import re
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from pz_agents.models import load_model
from pz_agents.prompting.templated import TemplatedAgent
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, identity
from pz_bench.cli import main
from pz_bench.layout import PublishedRow
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.protocols import check_same_prompts, describe_leaderboard, fetch_prompts
from pz_bench.matrix.selection import _split_models
from pz_bench.protocol.schema import Protocol
from pz_bench.report.prose.protocol import paragraph
from pz_bench.runner.protocol_env import ProtocolRules, make_cell_env
from pz_bench.runner.protocol_tokens import estimate_tokens
from pz_envs import catalog
from pz_envs._fetching import missing_for
from pz_envs.datasets import find_story
from pz_envs.errors import ConfigError, DataError
from pz_envs.jericho._verbatim import InputFilter
from pz_envs.seeding import derive_seed, evaluation_seed
from pz_envs.textenv import Outcome, TextEnv
from tests.support.strict_server import Refused, StrictServer

LINE = "pz/NumberLine-v0"
ROW = {"algorithms": ["templated"], "models": ["tiny"], "environments": [LINE]}
BOARD = {"source": "A paper", "measure": "success"}
DATA = Path(os.environ.get("PZ_DATA") or Path(__file__).parents[3] / "shared" / "data")
TRANSCRIPTS = next(DATA.parent.glob("cases/*/transcripts"), None)
needs_transcripts = pytest.mark.skipif(TRANSCRIPTS is None, reason="no transcripts of real models")


def scripted(reply):
    """Return a server that answers each request with ``reply(body)``."""

    def answer(body):
        choice = {"message": {"role": "assistant", "content": reply(body)}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 1000, "completion_tokens": 1}
        return Refused({"choices": [choice], "usage": usage}, status=200)

    return StrictServer(answer)


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(matrix, model, *words):
        main(["run", "--matrix", matrix, "--model", model, "-j", "1", *words])
        return " ".join("".join(capsys.readouterr()).split())

    return run


class Ledge(TextEnv):
    def _start(self, seed, options):
        self._max_score, self._instruction = 3, "Climb."
        return Outcome("ground", 0, admissible_commands=("up", "fall", "finish"))

    def _advance(self, command):
        score = self._outcome.score + (command == "up")
        return Outcome(command, score, terminated=command != "up", success=command == "finish")


def test_a_game_restarts_until_it_is_won_in_full_and_the_highest_score_counts():
    protocol = Protocol(
        opening="{{ instruction }} {{ observation }}",
        restart="{{ ending }} / {{ opening }}",
        score="highest",
        intercept=[{"pattern": "\n", "answer": "One line."}],
    )
    env = ProtocolRules(Ledge(), protocol)
    assert env.reset(seed=0)[1]["admissible_commands"] is None
    commands = ["up", "up\nup", "up", "fall", "finish", "up", "up", "up", "finish"]
    texts, rewards, ends, _, infos = zip(*map(env.step, commands), strict=True)
    assert texts[1:5] == ("One line.", "up", "fall / Climb. ground", "finish / Climb. ground")
    assert [info["score"] for info in infos] == [1, 1, 2, 2, 2, 2, 2, 3, 3]
    assert (sum(rewards), ends.index(True)) == (3, 8)


def test_named_tasks_are_played_in_their_order():
    row = {"algorithms": ["random"], "environments": ["pz/ALFWorld-v0"], "tasks": [7, 2]}
    source = {"source": "generated"}
    (spec,) = expand(load_matrix({"rows": [row]}))
    env = make_cell_env(spec, source, False, spec.env)
    bare = catalog.make_env(spec.env, purpose="eval", **source)
    played = [env.reset(seed=evaluation_seed(spec.env, n))[0] for n in range(spec.episodes)]
    assert played == [bare.reset(options={"index": index})[0] for index in (7, 2)]
    with pytest.raises(ConfigError, match="names task 999"):
        make_cell_env(spec.model_copy(update={"tasks": (999,)}), source, False, spec.env)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"defaults": {"protocol": {"restrat": ""}}}, "restart"),
        ({"defaults": {"protocol": {"prompt": {"user": "{{ a"}}}}, "line 1 of the template"),
        ({"defaults": {"protocol": {"intercept": [{"pattern": "(", "answer": ""}]}}}, "regular"),
        ({"published": [{"system": "a", "source": "b", "scores": {"Overal": 1}}]}, "Did you mean"),
        ({"rows": [ROW, ROW | {"tasks": [1]}]}, "two games are called"),
        ({"rows": [ROW | {"files": {"path": "absent/*.csv"}}]}, "lacks absent"),
    ],
)
def test_a_wrong_protocol_is_refused_before_anything_runs(keys, message):
    matrix = load_matrix({"rows": [ROW], "leaderboard": BOARD} | keys)
    with pytest.raises(ConfigError, match=message):
        assert describe_leaderboard(matrix) and expand(matrix)  # noqa: PT018


def test_a_prompt_is_downloaded_and_a_missing_one_gives_other_cells(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    (path := tmp_path / "agent.py").write_text('raise SystemExit\nTEXT = ("Play " "well.")\n')
    source = {"url": path.as_uri(), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
    values = {"rows": [ROW | {"protocol": {"prompt": {"sources": {"theirs": source}}}}]}
    with pytest.raises(DataError, match=r"Save file:.* as .*agent\.py"):
        list(fetch_prompts(load_matrix(values)))
    matrix = load_matrix(values, ["protocol.prompt.sources.theirs.optional=true"])
    assert "own wording" in next(fetch_prompts(matrix))
    (offline,) = expand(matrix)
    monkeypatch.delenv("PZ_OFFLINE")
    assert not list(fetch_prompts(matrix))
    (online,) = expand(matrix)
    assert offline.id != online.id
    store.create_cell(tmp_path, offline, identity(offline))
    begun = [store.SuiteCell(offline.id, offline)]
    with pytest.raises(ConfigError, match="--fresh all") as refusal:
        check_same_prompts(tmp_path, runner.plan(tmp_path, [online]), begun)
    advised = re.findall(r"--set (\S+null)", str(refusal.value))
    assert expand(load_matrix(values, advised)) == [offline]
    assert offline.read_protocol().prompt.load_sources() == {"theirs": None}
    assert online.read_protocol().prompt.load_sources() == {"theirs": {"TEXT": "Play well."}}


def test_the_plan_counts_a_conversation_anew_in_every_turn():
    def count(**prompt):
        spec = CellSpec(algorithm="templated", env=LINE, protocol={"prompt": prompt})
        return estimate_tokens(spec).prompts

    assert count(conversation=False) == 204 + 99 * 44
    assert count(conversation=True) == 100 * 204 + 4950 * (44 + 8.5)


def test_a_long_conversation_loses_its_oldest_turns_and_keeps_no_thoughts():
    protocol = {"intercept": [{"pattern": "", "answer": "No. " * 10}]}
    make = partial(
        make_cell_env, CellSpec(algorithm="templated", env=LINE, protocol=protocol), {}, False
    )
    with StrictServer(message={"content": "<think>Hm.</think>wait"}) as server:
        agent = TemplatedAgent(load_model(f"{server.spec}?context=128"), max_new_tokens=8)
        (played,) = play_held_out(agent, LINE, 1, make=make, limits=Limits(20, invalid_streak=99))
    assert [step.action for step in played.steps] == ["wait"] * 20
    assert 1 < len(server.seen[-1]["messages"]) < 20
    assert server.seen[-1]["messages"][-2]["content"] == "wait"


def test_an_own_protocol_is_stopped_and_resumed_without_paying_twice(run):
    protocol = {
        "list_commands": True,
        "intercept": [{"pattern": "^wait$", "answer": "Time passes.", "valid": True}],
        "prompt": {"system": "Use {{ commands | sort | join }}", "command": "{{ reply | lower }}"},
    }
    matrix = {
        "rows": [ROW | {"protocol": protocol, "episodes": 2, "max_turns": 5}],
        "leaderboard": BOARD | {"departures": ["Other dice."]},
        "published": [{"system": "theirs", "source": "Table 1", "scores": {"Overall": 40}}],
    }
    Path("own.json").write_text(json.dumps(matrix))
    with scripted(lambda body: "WAIT") as server:
        words = ["own.json", f"{server.spec}?concurrency=1", "--price", "m=100,0"]
        run(*words, "--max-usd", "0.45")
        assert 0 < len(server.seen) < 10
        said = run(*words)
    assert len(server.seen) == 10
    texts = [message["content"] for message in server.seen[-1]["messages"]]
    assert texts[0] in ("Use +", "Use -", "Use +-")
    assert texts[2:4] == ["WAIT", "Time passes."]
    for kind in ("md", "html", "tex"):
        page = Path(f"leaderboards/own.{kind}").read_text()
        assert "Other dice." in page
        assert "listed in the prompt" in page
        assert "1.00: place 2 of 2." in page
    assert "for $1.00: place 2 of 2" in said
    *_, overall = csv.DictReader(Path("leaderboards/own.csv").read_text().splitlines())
    stated = [overall[key] for key in ("column", "rank", "value", "usd")]
    assert stated == ["Overall", "2", "0.0", "1.0"]


def test_no_stand_in_is_paid_for(run):
    with scripted(str) as server:
        assert "pz-envs data get alfworld" in run("alfworld-react", server.spec)
    assert not server.seen


@pytest.fixture(scope="module")
def tales():
    return describe_leaderboard(load_matrix("tales"))


@pytest.fixture
def place(make_cell, tales):
    """Return the leaderboard of a model that has these scores in games of TALES."""

    def place(scores, reference=tales, published=(), **changes):
        cells = [
            replace(
                make_cell("random", game.env, [scores[game.name]]),
                spec=CellSpec(**{**game.settings, "model": "m", **changes}),
                id=game.name,
                column_label=game.name,
            )
            for game in reference.games
            if game.name in scores
        ]
        return report.build(cells, "tales", reference=reference, published=published)

    return place


def values_of(board):
    return {row.system: 100 * row.value for row in board.standings.tables[0].placings}


def test_all_games_of_tales_give_its_published_table(place, tales):
    board = place({game.name: float(game.group == "ScienceWorld") for game in tales.games})
    assert [total for _, _, total in board.standings.tables[0].groups] == [10, 16, 12, 30, 54]
    values = values_of(board)
    assert len(values) == 41
    assert (values["m"], values["gpt-4o"]) == pytest.approx((3000 / 122, 40.6), abs=1e-3)


def test_published_rows_are_averaged_over_the_games_that_were_played(place, tales):
    scores = {game.name: 1 for game in tales.games if game.group == "ALFWorld"}
    scores |= {"Detective": 0.5, "Advent": 0.1, "Sorting": 1}
    board = place(scores)
    assert values_of(board)["m"] == pytest.approx(1260 / 14)
    assert values_of(board)["gpt-4.1"] == pytest.approx((12 * 83.3 + 65.6 + 10.3) / 14, abs=1e-3)
    page = report.to_markdown(board)
    for text in ("14 of 122 games", "a part of TextWorldExpress", "1 of 5 seeds", "not listed"):
        assert text in page
    whole_only = PublishedRow(system="whole", source="s", scores={"Overall": 50, "Jericho": 5})
    values = values_of(place(scores, tales.model_copy(update={"mean": "groups"}), [whole_only]))
    assert values["m"] == pytest.approx(65)
    assert "whole" not in values


@pytest.mark.parametrize(("missing", "has_place"), [(61, True), (62, False)])
def test_a_place_needs_half_of_the_games(place, missing, has_place):
    board = place({"Detective": 0.5})
    (table,) = board.standings.tables
    table = replace(table, groups=(("Jericho", 122 - missing, 122),), missing=("a",) * missing)
    board = replace(board, standings=replace(board.standings, tables=(table,)))
    page = report.to_markdown(board)
    assert ("| Place |" in page, "no place, which needs half" in page) == (has_place, not has_place)
    assert report.as_csv(board).splitlines()[-1].partition(",")[0].isdecimal()


def test_a_published_row_that_is_left_out_or_not_in_percent_is_named(place, tales):
    given = {"share": {"ALFWorld": 0.784}, "typo": {"ALFWorld": 784}, "part": {"Jericho": 5}}
    given["sound"] = {"ALFWorld": 78.4, "Jericho": 0.5}
    rows = [PublishedRow(system=name, source="s", scores=given[name]) for name in given]
    scores = {game.name: 1 for game in tales.games if game.group == "ALFWorld"}
    share, typo, part = place(scores, published=rows).standings.notes
    assert "share: the published score 0.784 is read as 0.784 percent" in share
    assert "784 percent" in typo
    assert "part is left out: it has published scores only for Jericho" in part


@pytest.mark.parametrize(
    "models",
    [
        ["tiny", "mini"],
        ["openai:m@http://127.0.0.1:1/v1?leave_out=seed,top_p&timeout=9", "tiny"],
        ['openai:m@http://127.0.0.1:1/v1?extra_body={"a":[1,2],"b":"},tiny,\\"/"}', "scripted:+"],
        ["openai:m@http://127.0.0.1:1/v1?extra_body=%7B%22a%22:1,%22b%22:2%7D", "org/model"],
        ["tiny?enable_thinking=false", "mini?enable_thinking=false"],
    ],
)
def test_a_comma_inside_a_models_options_stays_there(models):
    assert _split_models(",".join(models)) == models


@pytest.mark.parametrize(
    ("price", "told"),
    [
        ("m=0.4,1.6", "price of openai:m for a million tokens: prompt $0.4, reply $1.6\n"),
        ("m=0,4,1,6", "prompt $0, reply $4, cache read $1, cache write $6. If that is wrong"),
    ],
)
def test_prices_are_printed_as_they_were_read(price, told, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "300")
    model = "openai:m@http://127.0.0.1:1/v1?leave_out=seed,top_p"
    words = ["-a", "zeroshot", "-e", LINE, "--model", model, "--runs", str(tmp_path)]
    main(["plan", *words, "--price", price])
    assert told in capsys.readouterr().err


def test_another_measure_is_not_placed_and_another_player_is_marked(place):
    page = report.to_markdown(place({"Detective": 0.5}, max_turns=20))
    assert "turns=20 are not compared" in page
    assert "gpt-4o" not in page
    warm = place({"Detective": 0.5}, agent_kwargs={"temperature": 1, "max_new_tokens": 100})
    (row,) = (row for row in warm.standings.tables[0].placings if row.source is None)
    assert row.changes == ("agent_kwargs.temperature=1",)


def test_other_data_is_named_among_published_rows(make_cell):
    reference = describe_leaderboard(load_matrix("alfworld-react"))
    other = {"identity": {"data": {"valid_unseen": "ab"}}, "release": "0.8.0"}
    cells = []
    for game in reference.games:
        spec = CellSpec(**{**game.settings, "model": "m"})
        cell = make_cell("random", game.env, [1.0] * spec.episodes)
        cells.append(replace(cell, spec=spec, id=game.name, column_label=game.name, **other))
    (table,) = report.build(cells, "react", reference=reference).standings.tables
    (row,) = (row for row in table.placings if row.source is None)
    assert "(other data)" in row.changes[0]


def test_other_tables_show_only_figures_of_their_measure(make_cell):
    def build(turns):
        cell = make_cell("zeroshot", "pz/Zork1-v0", [0, 0.1], env_kwargs={"fixed_seed": True})
        spec = cell.spec.model_copy(update={"max_turns": turns, "model": "m"})
        return report.build([replace(cell, spec=spec, play={"template": "chat"})], "suite")

    systems = {figure.system.split()[0] for figure in build(100).published}
    assert systems & {"DRRN", "GLoW", "gpt-4o"} == {"DRRN"}
    assert "DRRN" not in {figure.system for figure in build(30).published}
    assert "Admissible commands: listed in the prompt" in paragraph(build(100))


def test_a_verbatim_story_hears_everything_but_commands_on_files():
    read = InputFilter("pause/save/suspen;take OBJ", length=6).read
    assert all(read(text)[1] for text in ("SAVE", "n. restore", "suspend", "n then script", "#rec"))
    assert not any(read(text)[1] for text in ("undo", "hint", "", "read script", "x" * 500))


@pytest.mark.data
@pytest.mark.parametrize("game", ["Zork1", "Balances"])
def test_a_verbatim_story_prints_what_jericho_does(game):
    with catalog.make_env(f"pz/{game}-v0", verbatim=True, fixed_seed=True) as env:
        original = pytest.importorskip("jericho").FrotzEnv(str(find_story(env.game.md5)))
        assert env.reset()[0] == original.reset()[0]
        for command in ("north", "undo", "hint", "restart", "yes", "take all"):
            assert env.step(command)[0] == original.step(command)[0]


@pytest.mark.java
def test_textworld_express_shows_the_task_once_and_then_bare_answers(tales):
    spec = CellSpec(**next(game for game in tales.games if game.name == "Sorting").settings)
    if lack := missing_for(catalog.find(spec.env), spec.env_kwargs):
        pytest.skip(lack)
    with make_cell_env(spec, spec.env_kwargs, False, spec.env) as env:
        opening, info = env.reset(seed=5)
        assert info["task_id"] == "twx/sorting/20000"
        assert opening == f"{env.step('help')[0]}\n\n{env.step('look around')[0]}"


def read_transcripts(name):
    return [json.loads(line) for line in (TRANSCRIPTS / name).read_text().splitlines()]


@needs_transcripts
@pytest.mark.data
@pytest.mark.parametrize(
    ("game", "last"),
    [
        ("Detective", 2),
        *(pytest.param(game, 10, marks=pytest.mark.sweep) for game in ("Detective", "Zork1")),
    ],
)
def test_real_models_commands_get_the_scores_of_tales(run, game, last):
    logs = [log for log in read_transcripts("tales.jsonl") if log["game"] == game][-last:]

    def reply(body):
        return logs[int(body["model"][1:])]["commands"][len(body["messages"]) // 2 - 1]

    with scripted(reply) as server:
        models = [server.spec.replace("m@", f"m{number}@") for number in range(len(logs))]
        run("tales", ",".join(models), "-e", f"pz/{game}-v0", "--seeds", "0")
    episodes = {c.spec.model: c.episodes[0] for c in store.load_suite(Path("runs"), "tales")}
    for model, log in zip(models, logs, strict=True):
        highest = list(itertools.accumulate(log["scores"][:100], max))
        assert [step["score"] for step in episodes[model].steps] == highest
        assert episodes[model].score == highest[-1]


@needs_transcripts
@pytest.mark.data
@pytest.mark.parametrize("matrix", ["alfworld-react", "alfworld-verl-agent"])
@pytest.mark.parametrize("games", [8, pytest.param(134, marks=pytest.mark.sweep)])
def test_a_real_models_commands_win_the_same_games_of_alfworld(run, matrix, games):
    logs = {log["task"]: log for log in read_transcripts("alfworld.jsonl")}
    env, commands = catalog.make_env("pz/ALFWorld-v0", split="valid_unseen"), {}
    # Several games begin with the same text, so the server knows a turn by its seed.
    for episode in range(games):
        task = env.reset(seed=evaluation_seed("pz/ALFWorld-v0", episode))[1]["extra"]["game"]
        for turn, command in enumerate(logs[task]["commands"]):
            # verl-agent's games know only the newer wording.
            tagged = re.sub(">put (.*) in/on", r">move \1 to", f"<action>{command}</action>")
            seed = derive_seed(0, "turn", str(episode), turn)
            commands[seed] = command if matrix == "alfworld-react" else tagged
    with scripted(lambda body: commands.get(body["seed"], "think: stuck")) as server:
        run(
            matrix,
            server.spec,
            "--seeds",
            "0",
            f"-n{games}",
            "--set",
            "env_kwargs.split=valid_unseen",
        )
    (cell,) = store.load_suite(Path("runs"), matrix)
    won = {episode.task_id.split("/", 2)[2]: episode.success for episode in cell.episodes}
    assert [episode.error for episode in cell.episodes] == [None] * games
    assert won == {task: logs[task]["won"] for task in won}
