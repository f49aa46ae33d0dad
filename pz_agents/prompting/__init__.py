"""From turns to token ids and back: prompt templates, conversations, language-model agents."""

from pz_agents.prompting.agents import BestOfN, FewShot, ReAct, SelfConsistency, ZeroShot
from pz_agents.prompting.conversation import TEMPLATES, Conversation, Template, find_template
from pz_agents.prompting.reflection import Report
from pz_agents.prompting.reflexion import Reflexion

__all__ = [
    "TEMPLATES",
    "BestOfN",
    "Conversation",
    "FewShot",
    "ReAct",
    "Reflexion",
    "Report",
    "SelfConsistency",
    "Template",
    "ZeroShot",
    "find_template",
]
