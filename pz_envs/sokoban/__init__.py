"""Sokoban: push every box onto a target; Boxoban levels and solvable ones of our own."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path

from pz_envs.datasets import _hash_text, named_file
from pz_envs.families import (
    DataFile,
    Dataset,
    Download,
    EnvRow,
    Family,
    Kwargs,
    Prompt,
    TaskHashes,
    TaskSet,
)

_SOURCE = (
    "https://raw.githubusercontent.com/google-deepmind/boxoban-levels/"
    "78011d8c86ad423bfb2e1005012393b4c3c24409/"
)
# Each file's name, its sha256, and the sha256 of the reference copy, which is a gzip.
_LEVEL_TABLE = """
unfiltered/test/000.txt 272928a4e7c185fdf84daa523b298750b6ff08703cb0c20d3be7eff93acc5256
    9881aeb2ee51b0b3840700073caed285278c7264890322c57b58c9264c901b2c
unfiltered/train/000.txt 674dda499261deface252c90077ae67181b5c7704c235baf0dd0bd2d16bf072e
    25166383b5fe3679ebd9a64042a4da5db8145169f5ea8b43ba696dc5df64af2d
unfiltered/train/001.txt 5da3fe47340a1ea2683af09e99b31b3d2c3454c29c9d746c3b72d9d78375a869
    33a69dd02143864abb6e0aad5b1a448837d6813301d99f3230a768368ebabf5d
unfiltered/valid/000.txt 52cd811af721d69eef71a4e3cfc40cd4f635269a8e26d42ec017aa43af02b8a9
    ef7431900c0d4004b51ae76096bbdbd2749a95d201da0b9f861cec6f875a19cc
medium/train/000.txt b44e6dac95d03c0f29158252eafe7b1d97a3f3b447743a23617efa66e735167b
    e6dbce48e7947c8716090d69600b8138244a3384241c5e703925feda39af5b02
medium/valid/000.txt b30ccde2aeb8192a0b49e53a016fe744ae4a67eb01560b1d0bec251695e03e5b
    3b714e7eb7140ed902f07b01202d0880bbd214c31425c57c1a606592da8cb28f
hard/000.txt c320e8b1f5a26be7a85dff18147a7decae3c5e765c38ff56e30ebf8551d331f4
    4469e09a44a0fa42a84592d983f1580ebbaebc36a0ec334834c7f4c0ccddbbac
hard/001.txt 713f1b629f44e5203eb129948778439f4ab417680a4c65d58bb7c6530d4988fb
    17e0a544c853c75fef4c987199b3137f694df91fa4aa2825c932c663b9ecf3a8
hard/002.txt 4e151e4e45fa3d1b2f2863d170b66fa97e103436cef7b98fd9cc23d1ddeec8bc
    958f29f18da238b78e9763883dbc1dba8fa9f9e784708e0d391ffc728fb01c3c
hard/003.txt ed472bfcdcc06bb1c9a8ceeb2a6611842b182c019c04e95a4851fcdf70170e25
    2af1ee6bcd92e5fbd206c0dd4cb787a65beff8f556cfdae30be8b88fcf717e99
"""
_LEVEL_HASHES = _LEVEL_TABLE.split()


def _missing_download(kwargs: Kwargs) -> Download | None:
    difficulty = kwargs.get("difficulty", "unfiltered")
    name = "hard/000" if difficulty == "hard" else f"{difficulty}/{kwargs['split']}/000"
    is_published = kwargs.get("source") == "boxoban" and f"{name}.txt" in _LEVEL_HASHES
    return Download("boxoban") if is_published and not _find_levels(name) else None


def _played_files(kwargs: Kwargs) -> Mapping[str, Path]:
    """Return the level files of the split and, since training plays them, those that train."""
    from pz_envs.sokoban.levels import published_files

    source = kwargs.get("source", "generated")
    if source != "boxoban":
        return {} if source == "generated" else named_file(source)
    difficulty = kwargs.get("difficulty", "unfiltered")
    splits = dict.fromkeys(("train", kwargs["split"]))
    folders = ["hard"] if difficulty == "hard" else [f"{difficulty}/{split}" for split in splits]
    return {name: path for folder in folders for name, path in published_files(folder).items()}


def _find_levels(name: str) -> Mapping[str, Path]:
    from pz_envs.sokoban.levels import published_files

    path = published_files(name.rpartition("/")[0]).get(name)
    return {} if path is None else {name: path}


def _describe_levels(file: str, text_hash: str, gzip_hash: str) -> TaskSet:
    name = file.removesuffix(".txt")
    return TaskSet(
        reference={name: gzip_hash},
        download={name: text_hash},
        hashes=TaskHashes(text_hash),
        find_files=partial(_find_levels, name),
        hash_tasks=_hash_text,
    )


FAMILY = Family(
    name="sokoban",
    title="Sokoban",
    score="The number of boxes on targets; score_norm divides by the number of boxes.",
    success="Every box is on a target.",
    position=6,
    rows=(
        EnvRow(
            id="pz/Sokoban-v0",
            family="sokoban",
            entry_point="pz_envs.sokoban.env:SokobanEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
        ),
    ),
    datasets=(
        Dataset(
            "boxoban",
            "Boxoban levels (google-deepmind/boxoban-levels at 78011d8)",
            "boxoban",
            "Apache-2.0",
            tuple(
                DataFile(name, digest, _SOURCE + name)
                for name, digest in zip(_LEVEL_HASHES[::3], _LEVEL_HASHES[1::3], strict=True)
            ),
        ),
    ),
    prompt=Prompt(
        advice="A box in a corner that is no target can never be moved again.",
        user="Room:\n{observation}",
        commands="\n\nMoves that are possible: {commands}",
        history=8,
    ),
    files=_played_files,
    _missing_download=_missing_download,
    _default_tasks="generated levels, split by room",
    _task_sets=tuple(
        map(_describe_levels, _LEVEL_HASHES[::3], _LEVEL_HASHES[1::3], _LEVEL_HASHES[2::3])
    ),
)
