"""The components and jobs that ``ctl up`` sends to the supervisor, and descriptions of process exits.

This module is pure (it does no I/O).
"""

import signal

from knarr.ctl.supervisor.policy import BACKOFF_MAX_S

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any


class ComponentSpec:
    """A component to run: its command line and environment, its log, and how to probe it.

    ``needs`` are the names of components that must listen before it is started.
    """

    __slots__ = ("address", "argv", "backoff_max_s", "env", "log", "name", "needs", "pid_file", "probe", "tls")

    def __init__(self, fields: Mapping[str, Any]) -> None:
        """Build the spec from a decoded request. Raises KeyError if a field is missing."""
        self.name: str = fields["name"]
        self.argv: list[str] = fields["argv"]
        self.env: Mapping[str, str] = fields["env"]
        self.log: str = fields["log"]
        self.pid_file: str = fields["pid_file"]
        self.address: str = fields["address"]
        self.probe: str = fields["probe"]
        """The protocol of the liveness probe, either ``grpc`` or ``http``."""
        self.tls: Sequence[str] = fields["tls"]
        """The paths of a client certificate, key and CA, or an empty list if the component does not use TLS."""
        self.needs: Sequence[str] = fields["needs"]
        self.backoff_max_s: float = fields.get("backoff_max_s", BACKOFF_MAX_S)


class Job:
    """A command that the supervisor runs periodically. An empty ``argv`` disables the job."""

    __slots__ = ("argv", "directory", "env")

    def __init__(self, argv: Sequence[str] = (), env: Mapping[str, str] | None = None, directory: str = "") -> None:
        self.argv = list(argv)
        self.env = env or {}
        self.directory = directory
        """The directory in which the job stores its results."""

    def fields(self) -> dict[str, Any]:
        """Serialize the job as a dict."""
        return {"argv": self.argv, "env": self.env, "directory": self.directory}


INTENTIONAL_EXIT_CODES = (0, -signal.SIGKILL, -signal.SIGTERM, -signal.SIGINT)
"""Exit codes of a process that was stopped on purpose."""


def describe_exit(code: int) -> str:
    """Describe an exit code, such as "exited with code 1". A negative code is a signal number."""
    if code >= 0:
        return f"exited with code {code}"
    try:
        return f"was killed by signal {-code} ({signal.Signals(-code).name})"
    except ValueError:
        return f"was killed by signal {-code}"


def exit_reason(outcome: str, code: int | None, last_line: str) -> str:
    """Append a process's last log line to ``outcome``, unless the exit code shows a deliberate stop."""
    return outcome if code in INTENTIONAL_EXIT_CODES or not last_line else f"{outcome}; its last line: {last_line}"
