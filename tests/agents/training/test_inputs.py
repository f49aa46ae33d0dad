"""What a run records and downloads of its inputs."""

import pytest

from pz_agents.models import tiny_folder
from pz_agents.training.inputs import Inputs, list_models, read_input_hashes
from pz_agents.training.run import settings_of

GAME = "pz/NumberLine-v0"


@pytest.mark.parametrize("opening", ["Be careful. " * 30, "~10 lines. "], ids=["long", "tilde"])
def test_prompt_may_end_like_a_python_file(tmp_path, opening):
    kwargs = {"prompt": f"{opening}Edit main.py"}
    settings = settings_of({"algorithm": "learn", "env": GAME, "agent_kwargs": kwargs})
    Inputs(settings).write(tmp_path)
    assert read_input_hashes(tmp_path) == {}


def test_start_with_a_language_model_needs_no_download(tmp_path):
    values = {"model": "org/gone", "start_from": str(tmp_path), "wm_llm_ratio": 1}
    settings = settings_of({"algorithm": "priorzero", "env": GAME, **values})
    assert list_models(settings) == ["org/gone"]
    (tmp_path / "language").symlink_to(tiny_folder())
    assert list_models(settings) == []
