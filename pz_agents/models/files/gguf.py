"""Models that come as one ``.gguf`` file, and ``smollm2``, a real chat model of 135 M parameters.

A file is converted once, into an ordinary ``save_pretrained`` folder in pz's cache, with weights in
float32: what was quantized to 4 bits stays as coarse as it was, and can be trained. ``smollm2``
comes from its makers, by the Hugging Face hub, and is kept in float32 too.
"""

import json
import logging
import os
import shutil
import tempfile
from pathlib import Path

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models.files.commits import HubModel
from pz_agents.models.files.folders import FORMAT_FILE, read_config
from pz_agents.models.files.gguf_positions import add_positions
from pz_agents.models.files.hub import download_model, is_offline
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.datasets import cache_dir
from pz_envs.errors import require
from pz_envs.files import sha256_file
from pz_envs.imports import pause_gc

SMOLLM2 = "smollm2"
"""The name of SmolLM2-135M-Instruct (Apache-2.0, Hugging Face), a Llama with a context of 8,192."""

SMOLLM2_IDENTITY = "4fc69c24a7d24a97"
"""The identity of the folder that ``get_smollm2`` makes; a plan needs it before the download."""

_HUB_ID = "HuggingFaceTB/SmolLM2-135M-Instruct"
_HUB_REVISION = "12fd25f77366fa6b3b4b768ec3050bf629380bac"
_WEIGHTS = "model.safetensors"
_HUB_FILES = ("config.json", "generation_config.json", "tokenizer.json", "tokenizer_config.json")
_HUB_DIGEST = "5af571cbf074e6d21a03528d2330792e532ca608f24ac70a143f6b369968ab8c"

_logger = logging.getLogger(__name__)


def awaits_smollm2() -> bool:
    """Return whether ``smollm2`` is not here yet, and will be downloaded when it is loaded."""
    return not _hub_folder().is_dir() and not is_offline()


def smollm2_folder(*, weights: bool = True, download: bool = True) -> Path:
    """Return the folder of ``smollm2``; without ``weights`` it may have only its other files.

    Raises:
        WrongModelError: it is not here, and cannot or may not be downloaded.
    """
    if (folder := _hub_folder()).is_dir():
        return folder
    if download and not is_offline():
        return get_smollm2(weights=weights)
    raise WrongModelError(
        f"`{SMOLLM2}` is not on this machine (270 MB to fetch). "
        f"Get it: pz-agents models get {SMOLLM2}"
    )


def get_smollm2(*, weights: bool = True) -> Path:
    """Fetch ``smollm2`` unless it is here, compare its checksum, and return its folder.

    Raises:
        ModelError: the hub cannot be reached, or sent other weights.
    """
    folder = _hub_folder() if weights else _hub_folder().with_suffix(".config")
    if folder.is_dir():
        return folder
    folder.parent.mkdir(parents=True, exist_ok=True)
    try:
        snapshot = download_model(HubModel(_HUB_ID, _HUB_REVISION), weights=weights)
    except WrongModelError as error:
        raise WrongModelError(
            f"could not fetch {SMOLLM2} from the hub. A copy that you have is a model too: "
            f"--model FOLDER or --model FILE.gguf. {error}"
        ) from error
    with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
        fetched = Path(scratch, SMOLLM2)
        fetched.mkdir()
        for name in _HUB_FILES:
            shutil.copyfile(snapshot / name, fetched / name)
        if weights:
            if sha256_file(snapshot / _WEIGHTS) != _HUB_DIGEST:
                raise ModelError(f"{snapshot} has other weights than those of {SMOLLM2}")
            shutil.copyfile(snapshot / _WEIGHTS, fetched / _WEIGHTS)
            _widen(fetched)
        _settle(fetched, dtype="float32", pz_template="brief")
        if not folder.is_dir():  # else another process was quicker
            os.replace(fetched, folder)
    return folder


@pause_gc()
def convert_gguf(file: Path) -> Path:
    """Return the folder with the model of a ``.gguf`` file, made when it is first asked for.

    Raises:
        ModelError: there is no such file, transformers cannot read it, or it scales its positions
            in an unknown way.
    """
    if not file.is_file():
        raise WrongModelError(f"No file {file}")
    # Formats before 2 dropped scaled positions. Their folders stay, for adapters that name them.
    folder = _folder_for(sha256_file(file)).with_suffix(".v2")
    if folder.is_dir():
        check_format(read_config(folder / FORMAT_FILE).get(FORMAT_KEY), folder)
        return folder
    require("gguf", "pz-agents[train]")
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer

    _logger.warning("converting %s, once; this takes a minute", file.name)
    folder.parent.mkdir(parents=True, exist_ok=True)
    place = Path(tempfile.mkdtemp(dir=folder.parent))
    try:
        names = {"pretrained_model_name_or_path": file.parent, "gguf_file": file.name}
        try:
            read = AutoModelForCausalLM.from_pretrained(**names, dtype=torch.float32)
            tokenizer = AutoTokenizer.from_pretrained(**names)
        except (OSError, ValueError, KeyError, RuntimeError, NotImplementedError) as error:
            raise ModelError(f"transformers cannot read {file}: {error}") from error
        # The weights are plain numbers now, but the model still calls itself quantized.
        values = {k: v for k, v in read.config.to_dict().items() if k != "quantization_config"}
        add_positions(values, file)
        config = type(read.config).from_dict(values)
        model = AutoModelForCausalLM.from_config(config)
        model.load_state_dict(read.state_dict())
        model.generation_config = read.generation_config
        model.save_pretrained(place)
        tokenizer.save_pretrained(place)
        _settle(place)
        (place / FORMAT_FILE).write_text(json.dumps({FORMAT_KEY: FORMAT_VERSION}), "utf-8")
        os.replace(place, folder)
    except OSError:
        if not folder.is_dir():  # else another process was quicker
            raise
    finally:
        shutil.rmtree(place, ignore_errors=True)
    return folder


def _folder_for(digest: str) -> Path:
    return cache_dir() / "models" / digest[:16]


def _hub_folder() -> Path:
    """Return where the hub's copy is kept; earlier versions kept theirs, in bfloat16, beside it."""
    return _folder_for(_HUB_DIGEST).with_suffix(".float32")


def _widen(folder: Path) -> None:
    """Write a folder's weights as float32.

    What is trained is saved in the type that it came in. bfloat16 has steps of 0.001 at the size of
    smollm2's weights, and would round away most of what a short run of RL changes.
    """
    from safetensors.torch import load, save_file

    weights = load((folder / _WEIGHTS).read_bytes())
    save_file({k: v.float() for k, v in weights.items()}, folder / _WEIGHTS, {"format": "pt"})


def _settle(folder: Path, **config: str) -> None:
    """Add to a folder's ``config.json``, and leave out which transformers wrote the files.

    Ids of benchmark cells are made of these files.
    """
    for name in ("config.json", "generation_config.json"):
        path = folder / name
        if path.is_file():
            values = json.loads(path.read_text("utf-8"))
            values.pop("transformers_version", None)
            if name == "config.json":
                values.pop("torch_dtype", None)  # the older name of dtype
                values |= config
            path.write_text(json.dumps(values, indent=2, sort_keys=True) + "\n", "utf-8")
