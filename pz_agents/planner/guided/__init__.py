"""A prior guides the planner's search: the warm start, or a language model.

``prior.py`` holds it, ``actor.py`` adds its scores, and ``weights.py`` measures their weight. With
MCTS and a language model this is PriorZero's `variant=text`; see ``validated_search.py``.
"""
