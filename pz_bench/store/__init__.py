"""The store: all that is kept of cells, their episodes and their turns, and of suites.

The files are the truth. ``RUNS/<id>/cell.json`` says what the cell is and how it stands,
``episodes.jsonl`` holds a line for each finished episode, ``log.txt`` what the process said,
``train/`` the training run. Lines are appended and synced one by one; a torn last line is dropped
and its episode played again. A finished cell records the sha256 of its episodes.
``RUNS/suites/<name>.json`` lists the cells of a table in order, those that could not be run among
them, so that a report needs the store alone.

Cells, suites and each episode line hold the format version. A file from a later release raises
``NewerFormatError``; it is never treated as damaged.

This module only gathers the names of ``files``, ``episodes``, ``cells``, ``suites`` and
``integrity``. ``merge`` unites two stores, and ``pack`` makes a small archive of one.
"""

from pz_bench.store.cells import CellResult as CellResult
from pz_bench.store.cells import Status as Status
from pz_bench.store.cells import _state_name as _state_name
from pz_bench.store.cells import begin_cell as begin_cell
from pz_bench.store.cells import create_cell as create_cell
from pz_bench.store.cells import finish_cell as finish_cell
from pz_bench.store.cells import hold_cell as hold_cell
from pz_bench.store.cells import is_held as is_held
from pz_bench.store.cells import load as load
from pz_bench.store.cells import parent_folder as parent_folder
from pz_bench.store.cells import peek_status as peek_status
from pz_bench.store.cells import read_cell as read_cell
from pz_bench.store.cells import read_progress as read_progress
from pz_bench.store.cells import read_result as read_result
from pz_bench.store.cells import reopen_cell as reopen_cell
from pz_bench.store.cells import write_cell as write_cell
from pz_bench.store.episodes import COMMANDS as COMMANDS
from pz_bench.store.episodes import PROMPT as PROMPT
from pz_bench.store.episodes import EpisodeLog as EpisodeLog
from pz_bench.store.episodes import EpisodeRecord as EpisodeRecord
from pz_bench.store.episodes import Totals as Totals
from pz_bench.store.episodes import commands_of as commands_of
from pz_bench.store.episodes import from_line as from_line
from pz_bench.store.episodes import prompts_of as prompts_of
from pz_bench.store.episodes import read_episodes as read_episodes
from pz_bench.store.episodes import read_totals as read_totals
from pz_bench.store.episodes import record as record
from pz_bench.store.episodes import record_turns as record_turns
from pz_bench.store.episodes import to_line as to_line
from pz_bench.store.episodes import without_transcript as without_transcript
from pz_bench.store.files import CELL as CELL
from pz_bench.store.files import EPISODES as EPISODES
from pz_bench.store.files import LOCK as LOCK
from pz_bench.store.files import LOG as LOG
from pz_bench.store.files import PROGRESS as PROGRESS
from pz_bench.store.files import TRAIN as TRAIN
from pz_bench.store.files import cell_folder as cell_folder
from pz_bench.store.files import cell_folders as cell_folders
from pz_bench.store.files import free_bytes as free_bytes
from pz_bench.store.files import has_trained as has_trained
from pz_bench.store.files import parse_lines as parse_lines
from pz_bench.store.files import policy_folder as policy_folder
from pz_bench.store.integrity import _refuse_newer_files as _refuse_newer_files
from pz_bench.store.integrity import verify as verify
from pz_bench.store.integrity import verify_cell as verify_cell
from pz_bench.store.integrity import verify_cells as verify_cells
from pz_bench.store.integrity import verify_suite as verify_suite
from pz_bench.store.suites import Suite as Suite
from pz_bench.store.suites import SuiteCell as SuiteCell
from pz_bench.store.suites import load_suite as load_suite
from pz_bench.store.suites import merge_suite as merge_suite
from pz_bench.store.suites import read_suite as read_suite
from pz_bench.store.suites import suite_names as suite_names
from pz_bench.store.suites import suite_path as suite_path
from pz_bench.store.suites import write_suite as write_suite
