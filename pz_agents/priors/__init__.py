"""A language model as the prior of a search, for either world model.

``guide.py`` opens a run's model. ``language.py`` lets it score a state's commands, and
``proposals.py`` lets it write the lists that a game lacks. ``training/`` updates it.
"""
