"""Makes the settings of a run from what a user gave. ``loading.py`` is the way in."""
