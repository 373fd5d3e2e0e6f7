"""Passes the server's starts, warnings and errors to ``ctl test-cluster --envtest``, since envtest hides its output."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

VARIABLE = "_KNARR_ENVTEST_REPORT"
"""Names a file that exists once a server has started. The scripts of ``ctl/envtest/assets.py`` set it."""


def report(lines: Iterable[str]) -> None:
    """Append to the report, if one is requested."""
    if path := os.environ.get(VARIABLE):
        with suppress(OSError), Path(path).open("a", encoding="utf-8", errors="replace") as file:
            file.write("".join(f"{line}\n" for line in lines))
