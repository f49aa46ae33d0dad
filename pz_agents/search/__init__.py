"""Batched tree search: the tree, root priors, the true simulator as a model, and its agent.

Any model that steps batches of (parent, action) can be searched: see ``SearchModel``. Importing
this compiles nothing; the first search does, once, and numba keeps the result on disk.
"""
