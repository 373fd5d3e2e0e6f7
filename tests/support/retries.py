"""A record of the cases that a comparison had to repeat, which the summary of the release check counts."""

import os
from pathlib import Path

VARIABLE = "KNARR_TEST_RETRIES"
"""The file that gets one line for each retry. It is a file because a campaign runs its tests in other processes."""


def note(case: str) -> None:
    """Record that a case is run once more, because its last result differed from that of the reference program."""
    if path := os.environ.get(VARIABLE):
        with Path(path).open("a") as file:
            file.write(f"{case}\n")
