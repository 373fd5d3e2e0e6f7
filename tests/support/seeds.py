"""Selects the input of the long randomized tests. The release check sets ``KNARR_TEST_SEED`` from knarr's version."""

import os

VARIABLE = "KNARR_TEST_SEED"


def chosen_seed(default: int) -> int:
    """The seed for a test that generates all of its cases from one seed."""
    return int(os.environ.get(VARIABLE, default))


def chosen_seeds(default: range) -> range:
    """The seeds for a test that needs one for each case. Two values of ``VARIABLE`` share none of them.

    ``KNARR_TEST_SEEDS=100:200`` selects an exact range instead.
    """
    if text := os.environ.get("KNARR_TEST_SEEDS"):
        return range(*map(int, text.split(":")))
    offset = len(default) * chosen_seed(0)
    return range(default.start + offset, default.stop + offset)
