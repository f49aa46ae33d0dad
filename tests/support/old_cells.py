"""Writes a cell as an earlier format had it."""

import json

from pz_bench import store
from pz_envs._formats import FORMAT_KEY


def store_old_cell(folder, cell, format, **values):
    """Write ``cell`` and its episodes in ``format``, with further ``values`` in ``cell.json``."""
    store.write_cell(folder, cell)
    path = folder / store.CELL
    stored = json.loads(path.read_text())
    for name in ("given", "inputs", "created") if format < 7 else ():
        del stored[name]
    path.write_text(json.dumps(stored | values | {FORMAT_KEY: format}))
    lines = (json.loads(store.to_line(episode)) | {FORMAT_KEY: format} for episode in cell.episodes)
    (folder / store.EPISODES).write_text("".join(json.dumps(line) + "\n" for line in lines))
