"""The reader of data files: every container gives the same rows, or names what is wrong."""

import csv
import datetime
import gzip
import io
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pz_envs._records import hub, json_text, sources, text
from pz_envs._records.splits import question_key, select_split
from pz_envs.catalog import make_env
from pz_envs.countdown.puzzles import Puzzle, load_tasks, split_of
from pz_envs.errors import ConfigError, DataError
from pz_envs.mathqa.questions import KNOWN_COLUMNS
from pz_envs.mathqa.sets import select_problems

pyarrow = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")
openpyxl = pytest.importorskip("openpyxl")

PAIRS = [('Say "café", twice;\nplease', "007"), ("1,5 or 2?", "1,234"), ("Half?", "0.5")]
ROWS = [{"question": question, "answer": answer} for question, answer in PAIRS]


def load_path(path):
    return select_problems(path, "all").items


def lines(rows):
    return "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)


def table(rows, separator=","):
    out = io.StringIO()
    csv.writer(out, delimiter=separator).writerows(rows)
    return out.getvalue()


def workbook(*sheets):
    book, out = openpyxl.Workbook(), io.BytesIO()
    for number, rows in enumerate(sheets):
        sheet = book.create_sheet() if number else book.active
        for row in rows:
            sheet.append(row)
    book.save(out)
    return out.getvalue()


def parquet_bytes(rows):
    out = io.BytesIO()
    parquet.write_table(pyarrow.Table.from_pylist(rows), out)
    return out.getvalue()


def write(folder, name, content):
    path = folder / name
    path.parent.mkdir(exist_ok=True, parents=True)
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return str(path)


def problems(path):
    return [(problem.text, problem.answer) for problem in load_path(path)]


HEADER = ("question", "answer")
UNTIDY = [("My questions",), (), (" Question ", "ANSWER"), PAIRS[0], (None, None), *PAIRS[1:]]
SAVED = {
    "plain.jsonl": lines(ROWS),
    "bom.JSONL": "\ufeff" + lines(ROWS).replace("\n", "\r\n\r\n"),
    "utf16.jsonl": lines(ROWS).encode("utf-16"),
    "utf16_without_mark.jsonl": lines(ROWS).encode("utf-16-be"),
    "fenced.jsonl": f"```jsonl\n{lines(ROWS)}```\n",
    "fenced.json": f"```json\n{json.dumps(ROWS, indent=2)}\n```\n",
    "comment.jsonl": f"// exported today\n{lines(ROWS)}",
    "comment.json": f"// exported today\n{json.dumps(ROWS, indent=2)}",
    "packed.jsonl.gz": gzip.compress(lines(ROWS).encode()),
    "lines.json": lines(ROWS),
    "array.jsonl": json.dumps(ROWS),
    "pretty.json": json.dumps(ROWS, indent=2),
    "objects.jsonl": "\n".join(json.dumps(row, indent=2) for row in ROWS),
    "wrapped.json": json.dumps({"version": 1, "data": ROWS}, indent=1),
    "pandas.json": json.dumps({key: dict(enumerate(row[key] for row in ROWS)) for key in HEADER}),
    "plain.csv": table([HEADER, *PAIRS]),
    "untidy.CSV": "\ufeff" + table(UNTIDY),
    "joined.csv": table([HEADER, PAIRS[0], HEADER, *PAIRS[1:]]),
    "excel_unicode.txt": table([HEADER, *PAIRS], "\t").encode("utf-16"),
    "pipes.csv": "sep=|\n" + table([HEADER, *PAIRS], "|"),
    "book.XLSX": workbook([("Notes",)], UNTIDY),
    "rows.parquet": parquet_bytes(ROWS),
    "no_suffix": lines(ROWS),
}


@pytest.mark.parametrize("name", SAVED)
def test_every_container_gives_the_same_problems(tmp_path, name):
    assert problems(write(tmp_path, name, SAVED[name])) == PAIRS


REFUSED = [
    ("a.csv", "question;answer\nHalf?;0,5\n", r"a\.csv:2: the answer '0,5' is ambiguous"),
    ("a.csv", 'question,answer\nQ,"1.234,5"\n', "decimal comma"),
    ("a.csv", "question,answer\nQ,1\n1,5 or 2?,2\n", r":3: the row has more cells than the 2"),
    ("a.csv", 'question,answer\n"Q,1\nR,2\n', ":2: a cell in quotes does not end"),
    ("a.csv", "question,answer\nQ,#DIV/0!\n", ":2: column `answer` is empty"),
    ("a.csv", "question,answer\nQ,#NAME?\n", ":2: column `answer` is empty"),
    ("a.csv", "question,answer\n#NAME?,1\n", ":2: no problem in any of"),
    ("a.jsonl", '{"question": "Q", "options": ["x", "y"], "answer": "n/a"}', "none of the options"),
    ("a.csv", "question,answer\nQ,NULL\n", "missing value"),
    ("a.csv", "question,answer\nQ,1\nTotal,1\n", ":3: the last row looks like a total"),
    ("a.csv", "question,answer,answer\nQ,1,2\n", "two columns are called 'answer'"),
    ("a.csv", "question,answer\ncafé,1\n".encode("cp1252"), ":2: the byte 0xe9 is not UTF-8"),
    ("a.jsonl", '{"question": "Q", "answer": NaN}', ":1: column `answer` is empty"),
    ("a.jsonl", '{"question": "Q", "answer": 1, "answer": 2}', "'answer' is there twice"),
    ("a.jsonl", '{"question": "\\ud83d", "answer": 1}', "half of a character"),
    ("a.jsonl", '{"question": ' + "[" * 5000 + "]" * 5000 + "}", "nested more than 64"),
    ("a.json", "[{" + '"a": {' * 100 + "}" * 101 + "]", "nested more than 64"),
    ("a.json", '[\n{"question": "Q", "answer": 1},\n{"question": ', r"a\.json:3: not JSON"),
    ("a.xlsx", workbook([HEADER, ("Half?", datetime.date(2024, 1, 2))]), ":2: .* as a date"),
    ("a.xlsx", workbook([HEADER, *PAIRS], [HEADER, *PAIRS]), "several sheets"),
    ("a.xls", b"\xd0\xcf\x11\xe0 and more", "old or password-protected Excel"),
    ("a.parquet", "version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
]


@pytest.mark.parametrize(("name", "content", "message"), REFUSED, ids=[row[2] for row in REFUSED])
def test_what_is_broken_or_ambiguous_names_file_row_and_cause(tmp_path, name, content, message):
    with pytest.raises(DataError, match=message):
        load_path(write(tmp_path, name, content))


@pytest.mark.parametrize(
    ("module", "limit", "name"),
    [
        (sources, "MAX_FILE_BYTES", "plain.csv"),
        (sources, "MAX_ROWS", "rows.parquet"),
        (text, "MAX_ROW_CHARACTERS", "packed.jsonl.gz"),
        (json_text, "MAX_DOCUMENT_BYTES", "pretty.json"),
    ],
)
def test_a_file_past_a_limit_is_refused(tmp_path, monkeypatch, module, limit, name):
    monkeypatch.setattr(module, limit, 2)
    with pytest.raises(DataError, match=r"limit|more than"):
        load_path(write(tmp_path, name, SAVED[name]))


def test_a_folder_is_read_in_order_and_its_own_splits_are_kept(tmp_path):
    write(tmp_path, "set/train-0.jsonl", lines(ROWS[:1]))
    write(tmp_path, "set/train-1.parquet", parquet_bytes(ROWS[1:2]))
    write(tmp_path, "set/dataset_info.json", "{}")
    folder = str(tmp_path / "set")
    assert problems(folder) == PAIRS[:2]
    write(tmp_path, "set/test.csv", table([HEADER, PAIRS[2]]))
    assert [item.answer for item in select_problems(folder, "train").items] == ["007", "1,234"]
    assert [item.answer for item in select_problems(folder, "test").items] == ["0.5"]


def write_questions(folder, name, numbers):
    rows = ({"question": f"{n}?", "answer": n} for n in numbers)
    return write(folder, name, lines(rows))


def numbers_of(path, split):
    return {int(problem.answer) for problem in select_problems(str(path), split).items}


@pytest.mark.parametrize(
    ("train", "test"),
    [
        ("train.jsonl", "test.jsonl"),
        ("training.jsonl", "held-out.jsonl"),
        ("eval_set/train.jsonl", "eval_set/test.jsonl"),
        ("auxiliary_train/mc_test.jsonl", "test/train_timetables.jsonl"),
    ],
)
def test_folder_trains_on_its_training_part_only(tmp_path, caplog, train, test):
    write_questions(tmp_path, train, range(20))
    write_questions(tmp_path, test, range(20, 40))
    other = "eval_set/solutions.jsonl" if "eval_set" in train else "solutions.jsonl"
    write_questions(tmp_path, other, range(20, 40))
    assert numbers_of(tmp_path, "train") == set(range(20))
    assert numbers_of(tmp_path, "test") == set(range(20, 40))
    assert "solutions.jsonl" in caplog.text


def test_folder_without_a_training_part_is_not_trained_on(tmp_path):
    write_questions(tmp_path, "solutions.jsonl", range(20))
    write_questions(tmp_path, "test.jsonl", range(20))
    with pytest.raises(DataError, match=r"none that is named `train`: 'solutions\.jsonl"):
        numbers_of(tmp_path, "train")


def test_column_split_decides_the_split(tmp_path):
    names = ("train", "test", "validation")
    rows = ({"question": f"{n}?", "answer": n, "split": names[n % 3]} for n in range(60))
    path = write(tmp_path, "a.jsonl", lines(rows))
    assert numbers_of(path, "train") == set(range(0, 60, 3))
    assert numbers_of(path, "test") == set(range(1, 60, 3))


@pytest.mark.parametrize("nest", [str, lambda text: [text], lambda text: {"text": [text]}])
def test_parquet_limit_counts_repeated_texts(tmp_path, monkeypatch, nest):
    rows = [{"question": f"{n}?", "context": nest("word " * 2000), "answer": 1} for n in range(200)]
    path = write(tmp_path, "a.parquet", parquet_bytes(rows))
    monkeypatch.setattr("pz_envs._records.tables.MAX_FILE_BYTES", 1_000_000)
    with pytest.raises(DataError, match="decodes to"):
        load_path(path)


def test_a_hub_id_is_read_from_the_cache_without_the_hub(tmp_path, monkeypatch):
    datasets = pytest.importorskip("datasets")
    from huggingface_hub import constants

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path / "arrow")
    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", True)
    with pytest.raises(DataError, match="hf download someone/sums --repo-type dataset"):
        load_path("someone/sums")
    repository, commit = tmp_path / "hub" / "datasets--someone--sums", "a" * 40
    write(repository, "refs/main", commit)
    write(repository, f"snapshots/{commit}/data/train.parquet", parquet_bytes(ROWS[:2]))
    write(repository, f"snapshots/{commit}/data/test.parquet", parquet_bytes(ROWS[2:]))
    with pytest.raises(DataError, match="hf download"):  # nothing says that these are all files
        load_path("someone/sums")
    files = {f"data/{name}.parquet": {"size": 1, "blob_id": "b"} for name in ("train", "test")}
    write(repository, f"trees/{commit}.json", json.dumps({"format_version": 1, "files": files}))
    assert problems("someone/sums") == PAIRS
    assert [item.answer for item in select_problems("someone/sums", "test").items] == ["0.5"]
    datasets.DatasetDict(hub.load_splits("someone/sums")).save_to_disk("saved")
    assert sorted(problems("saved")) == sorted(PAIRS)
    hub.load_splits.cache_clear()


def test_a_hub_download_that_broke_off_is_never_used(tmp_path, monkeypatch):
    datasets = pytest.importorskip("datasets")
    from huggingface_hub import constants

    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path / "arrow")
    repository, commit = tmp_path / "hub" / "datasets--someone--half", "c" * 40
    write(repository, "refs/main", commit)
    write(repository, f"snapshots/{commit}/train-0.parquet", parquet_bytes(ROWS))
    files = {f"train-{shard}.parquet": {"size": 1, "blob_id": "b"} for shard in (0, 1)}
    write(repository, f"trees/{commit}.json", json.dumps({"format_version": 1, "files": files}))

    def fail(*_):
        raise OSError("503 at the second shard")

    monkeypatch.setattr(datasets, "load_dataset", fail)
    for offline, cause in (("0", "503 at the second shard"), ("1", "no whole copy")):
        monkeypatch.setenv("PZ_OFFLINE", offline)
        with pytest.raises(DataError, match=cause):
            hub.load_splits("someone/half")


def test_a_system_text_is_kept_and_a_contradiction_is_told(tmp_path, caplog):
    prompt = [{"role": "system", "content": "x is 3."}, {"role": "user", "content": "x+1?"}]
    rows = [{"prompt": prompt, "answer": 4.0}, {"prompt": prompt, "answer": 5}]
    assert problems(write(tmp_path, "a.jsonl", lines(rows))) == [("x is 3.\n\nx+1?", "4")]
    assert "a.jsonl:2: an earlier row has the same problem" in caplog.text


@pytest.mark.parametrize("numbers", ['"[19, 35, 44]"', "19 35 44", '"19.0, 35, 44"'])
def test_puzzles_are_read_from_a_table(tmp_path, numbers):
    path = write(tmp_path, "a.csv", f"Nums,Target\n{numbers},98\n")
    assert load_tasks(path, "train") == (Puzzle((19, 35, 44), 98),)


@pytest.mark.parametrize(
    "row", ['[1.5, 2], "target": 3', '"1935", "target": 9', '[1], "target": Infinity']
)
def test_a_puzzle_is_never_rounded_or_taken_apart(tmp_path, row):
    with pytest.raises(DataError, match=r"a\.jsonl:1: .*(whole numbers|must be a list)"):
        load_tasks(write(tmp_path, "a.jsonl", f'{{"nums": {row}}}'), "train")


def observations(env_id, **kwargs):
    env = make_env(env_id, **kwargs)
    return {env.reset(options={"index": index})[0] for index in env.task_range}


@pytest.mark.parametrize(
    ("env_id", "argument"), [("pz/Math-v0", "path"), ("pz/Countdown-v0", "source")]
)
def test_a_file_is_split_only_when_a_split_is_asked_for(tmp_path, caplog, env_id, argument):
    rows = [{"question": f"{n}+3?", "nums": [n, 1, 2], "target": n + 3} for n in range(40)]
    file = {argument: write(tmp_path, "a.jsonl", lines(rows))}
    train, test = (observations(env_id, purpose=purpose, **file) for purpose in ("train", "eval"))
    assert 0 < len(test) < len(train)
    assert len(train) + len(test) == len(train | test) == 40
    assert observations(env_id, **file) == observations(env_id, split="all", **file) == train | test
    assert "training data" not in caplog.text
    small = {argument: write(tmp_path, "b.jsonl", lines(rows[:9]))}
    assert len(observations(env_id, purpose="eval", **small)) == 9
    assert "the score is on training data" in caplog.text
    with pytest.raises(ConfigError, match="is for a file"):
        make_env(env_id, split="all")


def test_held_out_puzzles_of_a_file_are_never_generated_for_training(tmp_path):
    from pz_envs.countdown.puzzles import select_puzzles

    path = write(tmp_path, "a.jsonl", lines({"nums": [n, 1], "target": n} for n in range(50)))
    assert {split_of(puzzle) for puzzle in select_puzzles(path, "test").items} == {"test"}


def test_the_rule_of_the_split_does_not_change():
    keys = [question_key([{"role": "user", "content": f"What is {n}?"}]) for n in range(30)]
    assert select_split(range(30), keys, "test").items == (2, 3, 10)
    assert keys[0] == question_key([{"role": "user", "content": " what IS\u00a00? "}])


@given(st.lists(st.integers(1, 60), max_size=80), st.randoms())
def test_splits_cover_a_file_and_share_no_question_in_any_order(keys, random):
    train, test = (set(select_split(keys, keys, split).items) for split in ("train", "test"))
    assert train | test == set(keys)
    assert (train == test) if len(set(keys)) < 10 else (train and test and not train & test)
    random.shuffle(keys)
    assert set(select_split(keys, keys, "test").items) == test


CELLS = st.text("ab é,;\"|\t\n{['", min_size=0, max_size=8).map(lambda middle: f"x{middle}y")


@settings(max_examples=60)
@given(
    st.lists(st.tuples(CELLS, CELLS), min_size=1, max_size=4),
    st.sampled_from(",;\t|"),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
)
def test_any_cells_come_back_from_a_table_and_from_json(
    tmp_path_factory, pairs, separator, encoding
):
    rows, path = (
        [dict(zip(HEADER, pair, strict=True)) for pair in pairs],
        tmp_path_factory.getbasetemp() / "any",
    )
    for content in (table([HEADER, *pairs], separator), lines(rows), json.dumps(rows, indent=1)):
        path.write_bytes(content.encode(encoding))
        assert [record.row for record in sources.scan_file(path, KNOWN_COLUMNS)] == rows


@settings(max_examples=200)
@given(st.sampled_from(sorted(SAVED)), st.floats(0, 1), st.integers(0, 20), st.binary(max_size=6))
def test_a_damaged_file_gives_rows_or_a_data_error(tmp_path_factory, name, where, cut, added):
    content = SAVED[name] if isinstance(SAVED[name], bytes) else SAVED[name].encode()
    start = int(where * len(content))
    path = tmp_path_factory.getbasetemp() / name
    path.write_bytes(content[:start] + added + content[start + cut :])
    try:
        told = [record.place for record in sources.scan_file(path, KNOWN_COLUMNS)]
    except DataError as error:
        told = [str(error)]
    assert all(name in place for place in told)
