"""The preset ``tasks``: a world model for tasks that are new in every episode.

``relations`` describes states and commands without naming the task's objects. ``model`` has the
network and its loss. ``actor`` plays by the prior, the policy head and the gains that ``lookahead``
finds. ``trust`` decides how much those gains count, and when a language model may learn.
"""
