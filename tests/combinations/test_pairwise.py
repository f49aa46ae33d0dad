import itertools
import random

from tests.combinations.pairwise import draw_rows, list_pairs

FACTORS = {"method": ["a", "b"], "game": ["x", "y", "z"], "size": [2], "speed": [1, 3]}


def is_allowed(row):
    return (row.get("method"), row.get("game")) != ("a", "x")


def test_rows_cover_the_allowed_pairs():
    rows = list(draw_rows(FACTORS, is_allowed, random.Random(0)))
    levels = itertools.product(*([None, *levels] for levels in FACTORS.values()))
    allowed = list(filter(is_allowed, (dict(zip(FACTORS, one, strict=True)) for one in levels)))
    covered, wanted = (set().union(*(list_pairs(r, FACTORS) for r in s)) for s in (rows, allowed))
    assert all(map(is_allowed, rows))
    assert covered == wanted
    assert len(rows) < len(allowed) / 3
