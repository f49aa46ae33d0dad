"""``priorzero-ppo``: UniZero, and a language model beside it that learns by PPO or GRPO.

The language model samples replies to states from the replay. Each reply is tried in the real game
(``trials.py``), and the model learns from the rewards (``learner.py``).
"""

from pz_agents.priorzero.ppo.learner import PpoPriorTrainer
from pz_agents.priorzero.ppo.settings import PpoSettings
from pz_agents.priorzero.trainer import PriorZeroTrainer


class PpoTrainer(PriorZeroTrainer):
    """Trains a world model, and beside it a language model by PPO or GRPO."""

    Settings = PpoSettings
    language_trainer = PpoPriorTrainer
