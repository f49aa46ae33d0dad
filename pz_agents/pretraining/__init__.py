"""Makes a small language model from random weights by imitation: ``pz-agents pretrain``.

``_recipe`` says what to learn from, ``_chats`` plays the demonstrations, ``_tokenizer`` and
``_fit`` train on them, and ``_make`` joins these steps. ``mini.toml`` is the recipe of the model
``mini``. ``_prior`` teaches priors for PriorZero: ``pz-agents teach-prior``.
"""
