"""Describes what a container does, as a shell command that means the same on the real runtime."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

MISSING = ["no-such-program"]
"""A command that fails to start."""

_SCRIPT = re.compile(
    r"""(?:trap 'trap "" TERM; sleep (?P<stops_s>[\d.]+); exit (?P<stop_code>\d+)' TERM; )?"""
    r"""sleep (?P<runs_s>[\d.]+|inf) & wait; exit (?P<code>\d+)"""
)
FOREVER = float("inf")


@dataclass(frozen=True)
class Program:
    """A program that exits with ``code`` after ``runs_s`` seconds.

    After SIGTERM, it takes ``stops_s`` seconds to exit with ``stop_code``. If ``stops_s`` is None, the program has no
    handler, so it ignores the signal if it is the first process of its PID namespace.
    """

    runs_s: float = FOREVER
    code: int = 0
    stops_s: float | None = None
    stop_code: int = 0

    @property
    def command(self) -> list[str]:
        """The command that behaves like this program."""
        script = f"sleep {self.runs_s:.3f} & wait; exit {self.code}"
        if self.stops_s is not None:
            script = f"""trap 'trap "" TERM; sleep {self.stops_s:.3f}; exit {self.stop_code}' TERM; {script}"""
        return ["sh", "-c", script]


def parse(command: Sequence[str]) -> Program | None:
    """Return the program of a command, or None if the image has no such program.

    Besides :attr:`Program.command`, this understands ``true``, ``false`` and ``sleep SECONDS``.
    """
    match list(command):
        case ["true"]:
            return Program(0)
        case ["false"]:
            return Program(0, code=1)
        case ["sleep", seconds]:
            return Program(float(seconds))
        case ["sh" | "/bin/sh", "-c", script]:
            found = _SCRIPT.fullmatch(script)
            if found is None:
                raise ValueError(f"the simulated runtime cannot interpret {script!r}: use Program.command")
            stops_s = float(found["stops_s"]) if found["stops_s"] else None
            return Program(float(found["runs_s"]), int(found["code"]), stops_s, int(found["stop_code"] or 0))
    return None
