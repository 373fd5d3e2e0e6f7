"""Write the server's warnings and errors to a report file, because envtest hides the server's output.

``ctl test-cluster --envtest`` reads the file, whose existence also shows that a server was started.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

VARIABLE = "_KNARR_ENVTEST_REPORT"
"""The environment variable with the report file's path. It is set by the scripts in ``ctl/envtest/assets.py``."""


def report(lines: Iterable[str]) -> None:
    """Append lines to the report file. Do nothing if no report file is configured."""
    if path := os.environ.get(VARIABLE):
        with suppress(OSError), Path(path).open("a", encoding="utf-8", errors="replace") as file:
            file.write("".join(f"{line}\n" for line in lines))
