"""Marks the further inputs of a test, which only ``make test-all`` runs."""

import pytest


def sweep(*values):
    """Return these parameters with the mark ``sweep``."""
    return [pytest.param(value, marks=pytest.mark.sweep) for value in values]


def sweep_all_but(kept, values):
    """Return ``values`` as parameters, of which all but ``kept`` have the mark ``sweep``."""
    return [value if value in kept else sweep(value)[0] for value in values]
