"""pz's sampler: one scheduler and one pool of pages for sampling and scoring, on every device.

``scheduler.py`` decides which tokens are read together, ``pages.py`` where their keys and values
lie, and ``replies.py`` when a reply ends. A ``Runner`` computes: ``_cpu/runner.py`` with compiled
kernels, or ``torch_runner.py`` with transformers' own layers. ``_gpu/sampling.py`` speeds the
latter up on a card. Networks that cannot be paged are left to ``transformers/padded.py``.
"""
