"""Where shops come from: the built-in catalogue, the published shops, the original's files.

``open_shop`` makes a shop folder of any of them once, in pz's cache; ``import_files`` makes one
where it is told. The original's ``items_shuffle.json`` is gigabytes, so a JSON array or object is
decoded one member at a time, by ijson. The attribute and annotation files, keyed by
ASIN in an order of their own, go into a temporary SQLite table that lives on disk when it is large,
and are looked up product by product.
"""

import functools
import gzip
import hashlib
import json
import logging
import shlex
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any

import ijson

from pz_envs._caching import build_once, locked_cache
from pz_envs._records.record import MAX_DEPTH
from pz_envs._records.sources import read_rows
from pz_envs.datasets import find_file, find_files
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import check_output
from pz_envs.webshop import catalogue
from pz_envs.webshop.downloads import FULL_SHOP, SMALL_SHOP
from pz_envs.webshop.goals import GoalKind
from pz_envs.webshop.layout import VERSION, is_folder, open_folder
from pz_envs.webshop.products import Product, Row, clean_products, pack_product
from pz_envs.webshop.shop import Shop, build_shop, deletion_advice, shop_cache

PUBLISHED = "products_1000"
"""The source name of the published 1,000-product shop."""

BUILT_IN = "builtin"
"""The source name of the catalogue that pz makes itself."""

FULL = "products_full"
"""The source name of the published shop of 1.18 million products."""

_CLEANED_FILES = ("products_1000.jsonl.gz", "items_ins_v2_1000.json")

OnImport = Callable[[int, float], None]
"""Called with the number of products done and the share of the items file read, 0 to 1."""

# Lower bounds: the full shop has 1.18 million products, in a file of several gigabytes.
_FULL_SHOP_PRODUCTS = 1_100_000
_FULL_SHOP_BYTES = 1 << 30
_DEPTH_CHANGES = {"start_map": 1, "start_array": 1, "end_map": -1, "end_array": -1}
_log = logging.getLogger(__name__)


def open_shop(source: str, num_products: int | None) -> Shop:
    """Return the shop of a source; the same object for the same files.

    Args:
        source: ``"builtin"``, ``"products_1000"``, ``"products_full"``, a shop folder of
            ``import-webshop``, or a folder that holds ``items_shuffle*.json``,
            ``items_ins_v2*.json`` and, for human goals, ``items_human_ins.json``. The folder may
            also hold ``title_nouns.json`` (title to nouns).
        num_products: how many records to take; None for all.

    Raises:
        ConfigError: ``num_products`` is out of range, or given for a shop folder.
        DataError: files are missing or broken.
        InfraError: the cache cannot be written.
    """
    if num_products is not None and num_products < 1:
        raise ConfigError(f"num_products={num_products}: at least 1 is needed, or None for all")
    folder = Path(source).expanduser()
    if source == BUILT_IN:
        size = catalogue.DEFAULT_SIZE if num_products is None else num_products
        name = f"{BUILT_IN}-{size}"
        products = clean_products(catalogue.generate(size))
        build = functools.partial(build_shop, products, name=name, nouns="lexicon")
        return _cached_shop(name, (catalogue.EDITION, size), build)
    if source in (PUBLISHED, FULL):
        return _open_published(source, num_products)
    if is_folder(folder):
        if num_products is not None:
            raise ConfigError(
                f"{source} is a shop folder and has its number of products; leave num_products out,"
                " or import again: pz-envs data import-webshop SOURCE TARGET --num-products N"
            )
        again = f"Make it again: pz-envs data import-webshop SOURCE {shlex.quote(str(folder))}"
        return _open_folder(folder.resolve(), again)
    if not folder.is_dir():
        raise DataError(
            f"No WebShop data at {source}. Allowed: '{BUILT_IN}', '{PUBLISHED}', '{FULL}', a shop "
            "folder, or a folder with items_shuffle*.json and items_ins_v2*.json"
        )
    files = _find_original(folder)
    name = folder.resolve().name
    build = functools.partial(_build_original, files, name=name, num_products=num_products)
    return _cached_shop(name, (*_versions(files), num_products), build)


def usual_goals(source: str) -> GoalKind:
    """Return the kind of goals that a shop plays by default; WebShop-1000 has 13 human ones."""
    return "synthetic" if source == PUBLISHED else "human"


def _is_full_shop(folder: Path) -> bool:
    """Return whether a folder holds WebShop's full shop, imported or as the original's files."""
    try:
        if is_folder(folder):
            return bool(open_folder(folder, "").facts["products"] >= _FULL_SHOP_PRODUCTS)
        return _find_original(folder)[0].stat().st_size >= _FULL_SHOP_BYTES
    except DataError:
        return False


def _cached_shop(name: str, version: tuple[object, ...], build: Callable[[Path], None]) -> Shop:
    """Return the shop ``name`` of the cache; ``build`` makes it where this version is not there."""
    text = repr((VERSION, *version)).encode("utf-8", "surrogatepass")
    path = shop_cache() / f"{name}-{hashlib.blake2b(text, digest_size=8).hexdigest()}"
    if not is_folder(path):
        _log.info("building the shop %s in %s", name, path)
        build_once(path, is_folder, build)
    return _open_folder(path, deletion_advice(path))


@locked_cache(8)
def _open_folder(path: Path, remedy: str) -> Shop:
    return Shop(open_folder(path, remedy))


def _versions(files: Iterable[Path | None]) -> Iterator[tuple[str, int, int]]:
    for path in files:
        if path is not None:
            status = path.stat()
            yield str(path.resolve()), status.st_size, status.st_mtime_ns


def find_published(source: str) -> dict[str, Path]:
    """Return by name the files of a published shop that are here.

    Of the 1,000 products, a cleaned copy comes before the original's files.
    """
    dataset = SMALL_SHOP if source == PUBLISHED else FULL_SHOP
    is_cleaned = source == PUBLISHED and find_file(dataset.folder, _CLEANED_FILES[0])
    names = _CLEANED_FILES if is_cleaned else [file.name for file in dataset.files]
    return find_files(dataset.folder, (*names, "title_nouns.json"))


def _open_published(source: str, num_products: int | None) -> Shop:
    dataset, here = SMALL_SHOP if source == PUBLISHED else FULL_SHOP, find_published(source)
    titles = here.get("title_nouns.json")
    if all(name in here for name in _CLEANED_FILES):
        cleaned = (here[_CLEANED_FILES[0]], here[_CLEANED_FILES[1]], titles)
        build = functools.partial(_build_published, cleaned, num_products)
        return _cached_shop(source, (*_versions(cleaned), num_products), build)
    if absent := [file.name for file in dataset.files if file.name not in here]:
        raise DataError(
            f"{dataset.folder}/{absent[0]} is not here. Get it: pz-envs data get {dataset.name}   "
            "Or set PZ_DATA, pass source= a folder with WebShop's files, or play a generated "
            "shop: source=builtin"
        )
    items, attributes, people = (here[file.name] for file in dataset.files)
    files = (items, attributes, people, titles)
    build = functools.partial(_build_original, files, name=source, num_products=num_products)
    return _cached_shop(source, (*_versions(files), num_products), build)


def _build_published(
    files: tuple[Path, Path, Path | None], num_products: int | None, target: Path
) -> None:
    items, attributes, titles = files
    nouns = {} if titles is None else dict(JsonStream(titles).members("{"))
    rows = islice(_read_cleaned(items, attributes), num_products)
    origin = "lexicon" if titles is None else "given"
    build_shop(clean_products(rows, nouns.get), target, name=PUBLISHED, nouns=origin)


def _read_cleaned(items: Path, attributes: Path) -> Iterator[Row]:
    mined = dict(JsonStream(attributes).members("{"))
    for row in read_rows(items):
        # Its `pricing` is a list already, of which the original's text is `Price`.
        record = {**row, "pricing": row["Price"]}
        yield record, mined.get(row["asin"], {}), row.get("instructions", ())


def _read_original(
    items: JsonStream, mined: Callable[[str], Any], people: Callable[[str], Any]
) -> Iterator[Row]:
    for _, record in items.members("["):
        asin = str(record.get("asin")) if isinstance(record, Mapping) else ""
        yield record, mined(asin) or {}, people(asin) or ()


def hash_products(files: Mapping[str, Path]) -> str:
    """Return the hash of the small shop's products and goals, from its cleaned or original files.

    Raises:
        DataError: a file is missing or broken.
    """
    digest = hashlib.sha256()
    try:
        if _CLEANED_FILES[0] in files:
            rows = _read_cleaned(*(files[name] for name in _CLEANED_FILES))
        else:
            items, *tables = (JsonStream(files[file.name]) for file in SMALL_SHOP.files)
            mined, people = (dict(table.members("{")) for table in tables)
            rows = _read_original(items, mined.get, people.get)
        for product in clean_products(rows, nouns=lambda title: ()):
            digest.update(pack_product(product))
    except (KeyError, TypeError) as error:
        raise DataError(f"{', '.join(files)} are not WebShop's files ({error!r})") from error
    return digest.hexdigest()


def _find_original(folder: Path) -> tuple[Path, Path, Path | None, Path | None]:
    """Return the original's files in a folder, plain or ``.gz``.

    These are products, mined attributes, annotations by people and nouns of titles; the last two
    need not be there.

    Raises:
        DataError: there is not exactly one ``items_shuffle*.json`` and one ``items_ins_v2*.json``.
    """
    needed = []
    for pattern in ("items_shuffle*.json", "items_ins_v2*.json"):
        matching = sorted((*folder.glob(pattern), *folder.glob(f"{pattern}.gz")))
        if len(matching) != 1:
            raise DataError(
                f"{folder} holds {len(matching)} files {pattern}; exactly one is needed. The "
                "original's setup.sh says where they are downloaded from"
            )
        needed.append(matching[0])
    people, titles = (
        next((path for path in (folder / name, folder / f"{name}.gz") if path.is_file()), None)
        for name in ("items_human_ins.json", "title_nouns.json")
    )
    return needed[0], needed[1], people, titles


def import_files(
    source: Path | str,
    target: Path | str,
    *,
    num_products: int | None = None,
    on_progress: OnImport = lambda done, share: None,
) -> None:
    """Turn a folder with the original's files into a shop folder.

    Args:
        source: holds ``items_shuffle*.json``, ``items_ins_v2*.json`` and, for human goals,
            ``items_human_ins.json``; also ``title_nouns.json`` (title to its nouns) if there is.
        target: the folder to make; it must not exist, or be empty.
        num_products: how many records to look at; None for all. As in the original, the search
            goes over the first that many usable records, the shop holds those among the first that
            many of the file.
        on_progress: called now and then.

    Raises:
        ConfigError: ``target`` is taken, or ``num_products`` below 1.
        DataError: a file is missing or broken.
        InfraError: ``target`` cannot be written.
    """
    source, target = Path(source).expanduser(), Path(target).expanduser()
    if not source.is_dir():
        raise DataError(f"{source} is no folder; name the one with items_shuffle.json")
    if num_products is not None and num_products < 1:
        raise ConfigError(f"num_products={num_products}: at least 1 is needed")
    check_output(target)
    files = _find_original(source)
    _build_original(files, target, target.name, num_products, on_progress)
    if not is_folder(target):
        raise ConfigError(f"{target} was taken while importing; choose another target")


def _build_original(
    files: tuple[Path, Path, Path | None, Path | None],
    target: Path,
    name: str,
    num_products: int | None,
    on_progress: OnImport = lambda done, share: None,
) -> None:
    """Build the shop folder ``target``, named ``name``, from the original's files."""
    items, *others = files
    stream = JsonStream(items)
    with closing(sqlite3.connect("")) as database:
        mined, people, nouns = (
            _load_table(database, f"table{number}", path) for number, path in enumerate(others)
        )
        read = functools.partial(_read_original, mined=mined, people=people)

        def searched(size: int) -> Iterable[Product]:
            if num_products is None:
                return ()
            return islice(clean_products(read(JsonStream(items)), nouns), size, num_products)

        build_shop(
            clean_products(islice(read(stream), num_products), nouns),
            target,
            name=name,
            nouns="lexicon" if files[-1] is None else "given",
            searched=searched,
            on_progress=lambda done: on_progress(done, stream.share),
        )


def _load_table(database: sqlite3.Connection, name: str, path: Path | None) -> Callable[[str], Any]:
    """Read a JSON object into a table; return its look-up (None for an unknown key)."""
    database.execute(f"CREATE TABLE {name} (key BLOB PRIMARY KEY, value TEXT)")
    members = () if path is None else JsonStream(path).members("{")
    rows = ((key.encode("utf-8", "surrogatepass"), json.dumps(value)) for key, value in members)
    database.executemany(f"INSERT OR REPLACE INTO {name} VALUES (?, ?)", rows)

    def look_up(key: str) -> Any:
        wanted = (key.encode("utf-8", "surrogatepass"),)
        row = database.execute(f"SELECT value FROM {name} WHERE key = ?", wanted).fetchone()
        return None if row is None else json.loads(row[0])

    return look_up


def _limit_depth(events: Iterable[tuple[str, Any]]) -> Iterator[tuple[str, Any]]:
    """Pass ijson's events on. Its memory would grow with the square of the depth."""
    depth = 0
    for event in events:
        depth += _DEPTH_CHANGES.get(event[0], 0)
        if depth > MAX_DEPTH:
            raise ijson.JSONError("it is nested too deeply")
        yield event


class JsonStream:
    """The members of one JSON array or object in a file, plain or ``.gz``, one at a time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = max(1, path.stat().st_size)
        self._read = 0

    @property
    def share(self) -> float:
        """The share of the file that has been read, 0 to 1."""
        return self._read / self._size

    def members(self, opening: str) -> Iterator[tuple[str, Any]]:
        """Yield the key (empty in an array) and value of each member.

        Args:
            opening: ``"["`` or ``"{"``, what the file must begin with.

        Raises:
            DataError: the file is not such JSON, or ends early.
        """
        with (
            open(self._path, "rb") as raw,
            gzip.GzipFile(fileobj=raw) if self._path.suffix == ".gz" else raw as file,
        ):
            try:
                if not file.read(1024).lstrip().startswith(opening.encode()):
                    raise ijson.JSONError(f"it does not begin with {opening}")
                file.seek(0)
                events = ijson.parse(_limit_depth(ijson.basic_parse(file, use_float=True)))
                if opening == "{":
                    members = ijson.kvitems(events, "")
                else:
                    members = (("", item) for item in ijson.items(events, "item"))
                for member in members:
                    self._read = raw.tell()
                    yield member
            except (ijson.JSONError, OSError, EOFError, UnicodeError) as error:
                cause = str(error).partition("\n")[0]
                raise DataError(
                    f"{self._path} is not JSON as WebShop publishes it: {cause}, about byte "
                    f"{raw.tell()}. Fetch it again"
                ) from error
