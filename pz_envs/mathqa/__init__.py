"""Mathematics questions with one right answer: published sets and a procedural one."""

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from pz_envs.datasets import find_file, find_files, named_file
from pz_envs.errors import PzError
from pz_envs.families import DataFile, Dataset, Download, EnvRow, Family, Kwargs, Prompt

_GITHUB = "https://raw.githubusercontent.com"
_HARNESS = f"{_GITHUB}/Zhuofeng-Li/math-evaluation-harness"
_HARNESS_A = f"{_HARNESS}/ba004e3d9d6b74521cbad30a6c3dce3bd80aa427/data"
_HARNESS_B = f"{_HARNESS}/1b9885d817962a8494728376625ce6605772edbd/data"
_GSM8K = f"{_GITHUB}/openai/grade-school-math/3101c7d5072418e28b9008a6636bde82a006892c"
_SVS = f"{_GITHUB}/MasterVito/SvS/9fd8f35375b31b8632b52e715296c264a3ad4176"
_FILES = f"""
aime24.jsonl af2b8bd2aa911b6333ad0df32f3ca05c7ae8ed10f1731f4372c8ae26990bf7ac
    {_HARNESS_A}/aime24/test.jsonl
amc23.jsonl 43707e1ca784602d8479de24ee8ce36609dbebc46dd152b0b12a46611aa898a4
    {_HARNESS_A}/amc23/test.jsonl
math500.jsonl 35dc41080a3680858b27fa7e0533d2d547825316fc5dafe5d316f4ccc5a06132
    {_HARNESS_B}/math500/test.jsonl
minerva_math.jsonl 0e656b430d3a0a1dab6aa853f453ba3805e28e2cabe4fc72486a897cc09d8ba2
    {_HARNESS_B}/minerva_math/test.jsonl
gsm8k_test.jsonl 9f098df7ff4522078d6ccec27a5c38a454790fdb51131bedfaa0e490070d5394
    {_HARNESS_B}/gsm8k/test.jsonl
gsm8k_train.jsonl 17f347dc51477c50d4efb83959dbb7c56297aba886e5544ee2aaed3024813465
    {_GSM8K}/grade_school_math/data/train.jsonl
dapo_math_17k.parquet 246ae23df97c9eae8126cb4da780e9a0a31d10110e16eed144bcecbf2132d535
    {_SVS}/data/dapo_math_17k.parquet
aime25.jsonl 5ee6e9fb9b8c0408c8e3591709b6927063abf73ed238c029167a7eff7376cca0
    {_HARNESS_A}/aime25/test.jsonl
olympiadbench.jsonl bb8c1e38a16ea9eacb77530315a674d883f267fbff79183effc53681b4fcc416
    {_HARNESS_A}/olympiadbench/test.jsonl
""".split()  # name, sha256, source

_GENERATED = EnvRow(
    id="pz/Math-v0",
    family="math",
    entry_point="pz_envs.mathqa.env:MathEnv",
    train_kwargs={"split": "train"},
    eval_kwargs={"split": "test"},
    max_turns=16,
)
_PUBLISHED = {
    "DAPOMath": "dapo_math_17k",
    "AIME24": "aime24",
    "AIME25": "aime25",
    "AMC23": "amc23",
    "MATH500": "math500",
    "GSM8K": "gsm8k",
    "Minerva": "minerva_math",
    "OlympiadBench": "olympiadbench",
}


def _missing(row: EnvRow) -> str | None:
    from pz_envs.mathqa.sets import SETS, advice

    if row.dataset is None:
        return None
    chosen = SETS[row.kwargs["dataset"]]
    for names in chosen.files.values():
        if not find_file("math", *names):
            return advice(names)
    return None


def _missing_download(kwargs: Kwargs) -> Download | None:
    from pz_envs.mathqa.sets import SETS

    chosen = SETS.get(kwargs.get("dataset", "generated"))
    if chosen is None or kwargs.get("path") is not None:
        return None
    names = chosen.files.get(kwargs["split"])
    return Download("math") if names and not find_files("math", names) else None


def _played_files(kwargs: Kwargs) -> Mapping[str, Path | str]:
    from pz_envs._records.splits import SPLIT_RULE
    from pz_envs.mathqa.sets import SETS, file_split, select_problems

    if kwargs.get("path") is not None:
        split = file_split(kwargs.get("dataset", "generated"), kwargs.get("split"))
        with contextlib.suppress(PzError):  # making the environment reports a broken file
            strict = kwargs.get("strict_splits", True)
            if not select_problems(str(kwargs["path"]), split, strict).is_whole:
                return {**named_file(kwargs["path"]), **SPLIT_RULE}
        return named_file(kwargs["path"])
    chosen = SETS.get(kwargs.get("dataset", "generated"))
    if chosen is None:
        return {}
    return find_files("math", (name for names in chosen.files.values() for name in names))


FAMILY = Family(
    name="math",
    title="Mathematics questions",
    score="1 when an answer was graded equal to the gold answer, else 0.",
    success=(
        "An answer is equal to the gold answer: as text, as an exact number, or by math-verify."
    ),
    position=8,
    turns="Attempts",
    lists_commands=False,
    module="pyarrow",
    rows=(
        _GENERATED,
        *(
            replace(
                _GENERATED,
                id=f"pz/{camel}-v0",
                kwargs={"dataset": name},
                dataset="math",
                extra="math" if name == "dapo_math_17k" else None,  # a Parquet file
            )
            for camel, name in _PUBLISHED.items()
        ),
    ),
    datasets=(
        Dataset(
            "math",
            "DAPO-Math-17k, AIME24, AIME25, AMC23, MATH-500, GSM8K, Minerva, OlympiadBench",
            "math",
            "DAPO Apache-2.0; GSM8K, MATH and OlympiadBench MIT; AIME and AMC texts (c) MAA; "
            "Minerva not stated",
            tuple(map(DataFile, _FILES[::3], _FILES[1::3], _FILES[2::3])),
        ),
    ),
    prompt=Prompt(
        advice="Work it out step by step in your thoughts before you answer.", reminder=""
    ),
    missing=_missing,
    files=_played_files,
    _missing_download=_missing_download,
)
