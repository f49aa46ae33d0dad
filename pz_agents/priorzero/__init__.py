"""PriorZero: UniZero with a language model's prior at the root of every search.

``prior`` asks the language model. ``trainer`` adds it to UniZero's step, on the schedule of
``phases``. It is trained on what the searches found (``language``), or by PPO or GRPO on replies
that are tried in the game (``ppo_*`` and ``trials``). ``ruin_check`` warns when that harms it.
``proposals`` makes the lists that a game lacks, and ``served`` keeps a server's replies.
``sampling_prior`` and ``hidden_prior`` serve the improved root; ``targets`` makes the examples.
"""
