"""Limits on the size of a project, so that a few small files cannot expand to gigabytes.

``include``, ``extends``, variables and port ranges all multiply their input. The loader charges everything that it
reads or copies to one ``Budget``.

This module is pure (it does no I/O).
"""

import re

FILES_MAX = 1000
"""The maximum number of Compose files in a project. A file counts each time that it is included."""
DEPTH_MAX = 50
"""The maximum nesting depth of ``include``, ``extends`` and ``${...}``."""
TEXT_MAX = 4 << 20
"""The maximum size of one file in bytes, and of one expanded value or env file in characters."""
VALUES_MAX = 500_000
"""The maximum total number of values that the loader may read and copy."""
CHARACTERS_PER_VALUE = 100
"""The number of characters in a string that count as one more value toward the project's size limit."""


class Budget:
    """The remaining budget for loading one project. Each method raises ValueError if a limit is exceeded."""

    def __init__(self) -> None:
        self._files = FILES_MAX
        self._values = VALUES_MAX

    def charge_file(self) -> None:
        """Count one Compose file against the limit."""
        self._files -= 1
        if self._files < 0:
            raise ValueError(
                f"the project reads more than {FILES_MAX} Compose files: look for files that are included repeatedly"
            )

    def charge(self, *data: object) -> None:
        """Count all values in ``data``, recursively, against the limit."""
        pending = list(data)
        count = 0
        for value in pending:  # the list grows during the loop
            if isinstance(value, dict | list):
                pending += value.values() if isinstance(value, dict) else value
            elif isinstance(value, str):
                count += len(value) // CHARACTERS_PER_VALUE
        self._spend(count + len(pending))

    def charge_port_range(self, text: str) -> None:
        """Count the ports of a range such as ``8000-8100:8000-8100/udp``, before it is expanded."""
        if match := re.search(r"(?:^|:)(\d{1,5})-(\d{1,5})(?:/\w+)?$", text):
            self._spend(max(int(match[2]) - int(match[1]), 0) * 4)

    def _spend(self, count: int) -> None:
        self._values -= count
        if self._values < 0:
            raise ValueError(
                f"the project expands to more than {VALUES_MAX:,} values: "
                "use fewer includes, extends, large variables or port ranges, or split it"
            )
