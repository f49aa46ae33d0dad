"""A frozen agent learns nothing from the episodes that it plays."""

from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk.frozen import Learner
from tests.support.learning_agents import AGENTS

IN_CLASS = """
class InClass(Learning):
    keys = {}
    needs_admissible_commands = True

    def __init__(self):
        pass

    def load(self, folder):
        pass
"""


def test_a_memory_that_the_class_declares_is_not_shared_between_episodes(tmp_path):
    (tmp_path / "mine.py").write_text(AGENTS + IN_CLASS)
    (state := tmp_path / "state").mkdir()
    learner = Learner(f"{tmp_path}/mine.py:InClass", None, {})
    played = list(play_held_out(learner.freeze(state), "pz/Vault-v0", 24, concurrency=1))
    assert not any(episode.error for episode in played)
    assert sum(episode.success for episode in played) < 4
    assert learner.blank.keys == {}
