"""The memory plan: what a run that trains a language model will hold, before anything starts.

A plan is arithmetic on a model's ``Shape``, the settings and a ``Machine``. It loads no weights and
needs no GPU, so the machine may be one that is only described.

A run is refused only if not even one turn fits. Where long episodes do not, the plan says so.
"""

from pz_agents.learner.memory.footprint import OBSERVATION_TOKENS as OBSERVATION_TOKENS
from pz_agents.learner.memory.footprint import PROMPT_TOKENS as PROMPT_TOKENS
from pz_agents.learner.memory.footprint import USED_REPLY as USED_REPLY
from pz_agents.learner.memory.footprint import PromptTokens as PromptTokens
from pz_agents.learner.memory.footprint import size_text as size_text
from pz_agents.learner.memory.plan import PassLimits as PassLimits
from pz_agents.learner.memory.plan import Plan as Plan
from pz_agents.learner.memory.plan import parks_state as parks_state
from pz_agents.learner.memory.plan import plan_memory as plan_memory
from pz_agents.learner.memory.plan import plan_passes as plan_passes
from pz_agents.learner.memory.plan import shortened_context as shortened_context
from pz_agents.learner.memory.plan import size_caches as size_caches
from pz_agents.learner.memory.remedies import advice as advice
from pz_agents.learner.memory.remedies import change_text as change_text
from pz_agents.learner.memory.remedies import check_plan as check_plan
from pz_agents.learner.memory.remedies import describe_remedy as describe_remedy
from pz_agents.learner.memory.remedies import fitting_presets as fitting_presets
from pz_agents.learner.memory.remedies import nearest_fit as nearest_fit
from pz_agents.learner.memory.shapes import SHAPES as SHAPES
from pz_agents.learner.memory.shapes import Shape as Shape
from pz_agents.learner.memory.shapes import shape_of as shape_of
from pz_agents.learner.memory.text import name_sampler as name_sampler
from pz_agents.learner.memory.text import plan_text as plan_text
from pz_agents.runtime._gpus import Machine as Machine
