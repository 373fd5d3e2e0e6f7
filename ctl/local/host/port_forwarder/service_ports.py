"""The loopback ports that ``ctl url`` requests for cluster IPs, to which the host has no route.

A request is a file named ``ADDRESS:PORT``. ``ctl`` creates it empty, and removes it once the Service is gone. The
forwarder writes the host's port into it, so the URL survives a restart. The host's port is open only while the cluster
listens on the Service's port.
"""

import re
import socket
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from knarr.ctl.local.host.port_forwarder.plan import ANY, LOCALHOST, Port

DIRECTORY = "service-ports"
"""The directory of the requests, next to the forwarder's report."""
REQUESTS_MAX = 256
NAME = re.compile(r"(\d+\.\d+\.\d+\.\d+):(\d{1,5})")


def requested(report_dir: Path) -> list[Port]:
    """The requested ports of the cluster."""
    with suppress(OSError):
        matches = (NAME.fullmatch(path.name) for path in (report_dir / DIRECTORY).iterdir())
        return sorted(Port(socket.IPPROTO_TCP, match[1], int(match[2])) for match in matches if match)[:REQUESTS_MAX]
    return []


def request(report_dir: Path, port: Port) -> bool:
    """Request a port. Returns False if there are too many requests. Raises OSError."""
    if port not in (existing := requested(report_dir)) and len(existing) >= REQUESTS_MAX:
        return False
    (report_dir / DIRECTORY).mkdir(exist_ok=True)
    (report_dir / DIRECTORY / str(port)).touch()
    return True


def withdraw(report_dir: Path, port: Port) -> None:
    """Remove a request. Raises OSError."""
    (report_dir / DIRECTORY / str(port)).unlink(missing_ok=True)


class ServicePorts:
    """The forwarder's side: assigns a port of the host to each request."""

    def __init__(self, report_dir: Path) -> None:
        self._report_dir = report_dir
        self.numbers: dict[Port, int] = {}
        """The host's port for each request; 0 if it has none yet."""

    def plan(self, listening: Collection[Port], taken: Collection[Port]) -> dict[Port, Port]:
        """Return the ports to open on the host, each with the cluster's port to which it forwards. Raises OSError.

        ``listening`` are the cluster's ports. ``taken`` are those of the host that others have or need: a request that
        has one of them gets another.
        """
        self.numbers = {port: self.numbers.get(port) or self._load(port) for port in requested(self._report_dir)}
        plan: dict[Port, Port] = {}
        for port in (port for port in self.numbers if port in listening):
            host = port._replace(address=LOCALHOST, number=self.numbers[port])
            if not host.number or host in plan or host in taken or host._replace(address=ANY) in taken:
                host = host._replace(number=self._assign(port))
            plan[host] = port
        return plan

    def _load(self, port: Port) -> int:
        with suppress(OSError, ValueError):
            if 0 < (number := int((self._report_dir / DIRECTORY / str(port)).read_text())) < 1 << 16:
                return number
        return 0

    def _assign(self, port: Port) -> int:
        """The kernel chooses an ephemeral port, which no program can expect to be free."""
        with socket.socket() as probe:
            probe.bind((LOCALHOST, 0))
            number = self.numbers[port] = int(probe.getsockname()[1])
        # The mode does not create the file, so a request that was just withdrawn stays so.
        with suppress(OSError), (self._report_dir / DIRECTORY / str(port)).open("r+") as file:
            file.write(str(number))
            file.truncate()
        return number
