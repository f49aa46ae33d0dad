"""Teaches a language model to rank the commands of text adventures: ``pz-agents teach-prior``.

``recipe`` has the settings, ``lessons`` plays the games, ``fit`` trains on the lessons, and
``make`` joins these steps. The models ``mini-prior`` and ``smollm2-prior`` were made this way.
"""
