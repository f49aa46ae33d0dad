"""The reader of users' data files, shared by Math, Countdown and ``pz_agents.data``.

``sources`` finds the files behind a name and yields their rows. ``json_text``, ``tables`` and
``hub`` read one kind of container each. ``columns`` and ``messages`` say what a row
means, and ``splits`` says which rows are held out. This file imports nothing, because the catalogue
imports every folder of the package.
"""
