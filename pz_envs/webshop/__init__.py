"""WebShop: find and buy the product that an instruction describes."""

from collections.abc import Mapping
from pathlib import Path

from pz_envs.datasets import named_file
from pz_envs.families import Download, EnvRow, Family, Kwargs, Prompt, TaskHashes, TaskSet, _Edition
from pz_envs.webshop.downloads import FULL_SHOP, SMALL_SHOP

_NOT_FULL = "not WebShop's full shop of 1.18 million products. Published figures do not apply."
_REMEDY = "Get the full shop: pz-envs data get webshop-full, then set source=products_full"
_BUILT_IN_SHOP = _Edition("Built-in shop", f"A shop that pz generates, {_NOT_FULL}", _REMEDY)


def _missing_download(kwargs: Kwargs) -> Download | None:
    from pz_envs.webshop.sources import _CLEANED_FILES, FULL, PUBLISHED

    dataset = {PUBLISHED: SMALL_SHOP, FULL: FULL_SHOP}.get(str(kwargs.get("source")))
    if dataset is None:
        return None
    here = _played_files(kwargs).keys()
    is_here = here >= set(_CLEANED_FILES) or here >= {file.name for file in dataset.files}
    return None if is_here else Download(dataset.name, generated_with="source=builtin")


def _played_files(kwargs: Kwargs) -> Mapping[str, Path]:
    from pz_envs.webshop.sources import BUILT_IN, FULL, PUBLISHED, find_published

    source = kwargs.get("source", PUBLISHED)
    if source in (PUBLISHED, FULL):
        return find_published(source)
    return {} if source == BUILT_IN else named_file(source)


def _edition(kwargs: Kwargs, files: Mapping[str, Path | str]) -> _Edition | None:
    from pz_envs.webshop.sources import BUILT_IN, FULL, PUBLISHED, _is_full_shop

    source = str(kwargs.get("source", PUBLISHED))
    if source == BUILT_IN:
        return _BUILT_IN_SHOP
    if source == PUBLISHED:
        note = "WebShop's shop of 1,000 products. Figures for its full shop do not apply."
        return _Edition("WebShop-1000", note, _REMEDY, is_published=True)
    is_whole = kwargs.get("num_products") is None
    if is_whole and (source == FULL or _is_full_shop(Path(source).expanduser())):
        return None
    name = Path(source).name
    return _Edition(f"Shop ({name})", f"Your own shop {name}, {_NOT_FULL}")


def _find_small_shop() -> Mapping[str, Path]:
    files = _played_files({"source": "products_1000"})
    return {name: path for name, path in files.items() if name != "title_nouns.json"}


def _hash_tasks(files: Mapping[str, Path]) -> TaskHashes:
    from pz_envs.webshop.sources import hash_products

    return TaskHashes(hash_products(files))


_CLEANED_HASH = "1eaf53f26bf558317ce00624e4cd9b2216b07c20c61ac122a4b2f75f31fa9367"
_DOWNLOAD_HASHES = {file.name: file.sha256 for file in SMALL_SHOP.files}
_PRODUCTS = TaskSet(
    reference={
        "products_1000.jsonl.gz": _CLEANED_HASH,
        "items_ins_v2_1000.json": _DOWNLOAD_HASHES["items_ins_v2_1000.json"],
    },
    download=_DOWNLOAD_HASHES,
    hashes=TaskHashes("23bc471738e93d39079cafab57e516a0c8a8daf940b7cdb6e2228774c303dd83"),
    find_files=_find_small_shop,
    hash_tasks=_hash_tasks,
)

FAMILY = Family(
    name="webshop",
    title="WebShop: buy what an instruction describes",
    score=(
        "The purchase's reward: the share of wanted attributes, options and price that it "
        "meets, times a product-type factor; 0 when nothing is bought."
    ),
    success="The purchase's reward is 1.",
    position=3,
    rows=(
        EnvRow(
            id="pz/WebShop-v0",
            family="webshop",
            entry_point="pz_envs.webshop.env:WebShopEnv",
            kwargs={"source": "products_1000"},
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
            metric="score_norm",
            max_turns=15,
            dataset="webshop",
        ),
    ),
    datasets=(SMALL_SHOP, FULL_SHOP),
    prompt=Prompt(
        advice=(
            "Search with a few words that matter. Open a product that fits the description "
            "and the price, choose every option that the instruction asks for, then buy."
        ),
        user="Page:\n{observation}",
        commands="\n\nYou can do one of these:\n{commands}",
        separator="\n",
    ),
    files=_played_files,
    _missing_download=_missing_download,
    _edition=_edition,
    _task_sets=(_PRODUCTS,),
    _default_tasks="WebShop-1000 with synthetic goals",
)
