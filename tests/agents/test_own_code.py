"""What a user's credit rule, loss and game may do, and which game a policy's record is of."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from pz_agents.algorithms import check, grpo
from pz_agents.algorithms.rows import rows_with
from pz_agents.algorithms.user_code import guard_parts
from pz_agents.commands import algorithms as commands
from pz_agents.errors import AlgorithmError
from pz_agents.policy_records import play
from pz_agents.prompting.conversation import TEMPLATES, write_reply
from pz_envs.textenv import Outcome, TextEnv


@pytest.fixture(scope="module")
def episodes():
    played = check._play(grpo.GRPO, grpo.GRPO.defaults, "pz/NumberLine-v0")[:4]
    return [check._set_reward(item, None if n == 3 else 1.0) for n, item in enumerate(played)]


def test_plain_advantages_keep_equal_rewards_but_no_failed_episode(episodes):
    rows = rows_with(episodes, [0.5, np.nan, -1, 2])
    values = {row.trajectory_id: row.advantages[row.mask][0] for row in rows}
    assert values == {episodes[0].key: 0.5, episodes[2].key: -1}
    for wrong in ([1.0], {"a": 1}, None):
        with pytest.raises(AlgorithmError, match="one number for each of the 4"):
            rows_with(episodes, wrong)


def test_an_own_stat_does_not_replace_a_metric_of_the_run(episodes, caplog):
    mine = grpo.GRPO._replace(
        credit=lambda trajectories, options: ([], {"success": 7, "bonus": 1}),
        loss=lambda tokens, options: (torch.zeros(()), {"entropy": 2.0}),
    )
    guarded = guard_parts(mine, "stats")
    assert {"own_success", "bonus"} < guarded.credit(episodes, None).stats.keys() - {"success"}
    tokens = SimpleNamespace(log_probs=torch.zeros(1))
    assert list(guarded.loss(tokens, options=None).stats) == ["own_entropy"]
    assert "`own_success`" in caplog.text


@pytest.mark.filterwarnings("always")
def test_check_says_in_which_line_numpy_warned(tmp_path, capsys):
    (tmp_path / "empty.py").write_text(
        "import numpy as np\nfrom pz_agents.algorithms.grpo import GRPO\n"
        "def credit(trajectories, options):\n    np.mean([])\n"
        "    return GRPO.credit(trajectories, options)\nMINE = GRPO._replace(credit=credit)\n"
    )
    commands.check([f"{tmp_path}/empty.py:MINE"])
    assert capsys.readouterr().out.count("(empty.py, line 4)") == 2


class Echo(TextEnv):
    family = "echo"
    COMMANDS = ("a", " a ", "say <action>", "<think> hard", "<action>b</action>")

    def _start(self, seed, options):
        return Outcome("", score=0.0, admissible_commands=self.COMMANDS)

    def _advance(self, command):
        return Outcome(command, score=0.0)


@pytest.mark.parametrize("command", Echo.COMMANDS)
def test_a_listed_command_reaches_the_game_as_it_is_listed(command):
    env = Echo()
    for template in (item for item in TEMPLATES.values() if not item.numbered):
        env.reset(seed=0)
        assert env.step(write_reply(template, command, "action", Echo.COMMANDS))[0] == command


def test_a_record_is_of_the_files_with_the_same_content_or_place(tmp_path, monkeypatch):
    for name in ("easy", "hard"):
        (tmp_path / name).mkdir()
        for file in ("game.py", "rows.csv"):
            (tmp_path / name / file).write_text(f"# {name}")
    monkeypatch.chdir(tmp_path / "easy")
    written = play.PlayRecord(
        environments={"./game.py:Game": play.EnvPlay(max_turns=9)},
        files={"rows.csv": {"input": "q"}},
    )
    play.write_play_record(tmp_path, written)
    monkeypatch.setattr(play, "_find_folder", lambda model: tmp_path)
    record = play.read_play_record("policy")

    def said(folder):
        turns = record.in_env(f"{folder}/game.py:Game").max_turns
        return turns, record.file_kwargs(f"{folder}/rows.csv")

    monkeypatch.chdir(tmp_path / "hard")
    assert said(".") == (None, {})
    shutil.copytree("../easy", "copy")
    Path("../easy/game.py").write_text("# edited")
    assert said("../easy") == said("copy") == (9, {"input": "q"})
