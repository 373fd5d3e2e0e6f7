"""Assigns localhost ports to ClusterIP Services, so that ``ctl url`` works with a rootless cluster.

``ctl`` requests a port by creating an empty file named ``ADDRESS:PORT``, and removes the file when the Service is gone.
The port forwarder writes the assigned port into the file, so that the URL survives a restart. The port is open only
while the cluster listens on the Service's port.

A cluster that runs as root in a Lima or WSL virtual machine has no port forwarder. There, ``ctl`` assigns the port
itself, and the proxy opens it (see ``proxy/localhost.py``).
"""

import re
import socket
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from knarr.network.forwarded_ports import ANY, LOCALHOST, Port

DIRECTORY = "service-ports"
"""The name of the directory that contains one file for each Service port to forward."""
REQUESTS_MAX = 256
NAME = re.compile(r"(\d+\.\d+\.\d+\.\d+):(\d{1,5})")


def requested(report_dir: Path) -> list[Port]:
    """Return the Service ports for which forwarding has been requested."""
    with suppress(OSError):
        matches = (NAME.fullmatch(path.name) for path in (report_dir / DIRECTORY).iterdir())
        return sorted(Port(socket.IPPROTO_TCP, match[1], int(match[2])) for match in matches if match)[:REQUESTS_MAX]
    return []


def request(report_dir: Path, port: Port) -> bool:
    """Ask the forwarder to publish a Service port. Returns False if there are too many requests. Raises OSError."""
    if port not in (existing := requested(report_dir)) and len(existing) >= REQUESTS_MAX:
        return False
    (report_dir / DIRECTORY).mkdir(exist_ok=True)
    (report_dir / DIRECTORY / str(port)).touch()
    return True


def assigned(report_dir: Path, port: Port) -> int:
    """Return the localhost port that was assigned to a Service port, or 0 if there is none."""
    with suppress(OSError, ValueError):
        if 0 < (number := int((report_dir / DIRECTORY / str(port)).read_text())) < 1 << 16:
            return number
    return 0


def withdraw(report_dir: Path, port: Port) -> None:
    """Cancel the request to publish a Service port. Raises OSError."""
    (report_dir / DIRECTORY / str(port)).unlink(missing_ok=True)


class ServicePorts:
    """Assigns a localhost port to each Service port that ``ctl url`` has asked to publish."""

    def __init__(self, report_dir: Path) -> None:
        self._report_dir = report_dir
        self.numbers: dict[Port, int] = {}
        """The host port assigned to each Service port, or 0 if none has been assigned yet."""

    def plan(self, listening: Collection[Port], taken: Collection[Port]) -> dict[Port, Port]:
        """Map each host port to open to the Service port that it forwards to. Raises OSError.

        Only Service ports in ``listening`` are included. If an assigned host port is in ``taken``, a new one is chosen.
        """
        self.numbers = {
            port: self.numbers.get(port) or assigned(self._report_dir, port) for port in requested(self._report_dir)
        }
        plan: dict[Port, Port] = {}
        for port in (port for port in self.numbers if port in listening):
            host = port._replace(address=LOCALHOST, number=self.numbers[port])
            if not host.number or host in plan or host in taken or host._replace(address=ANY) in taken:
                host = host._replace(number=self._assign(port))
            plan[host] = port
        return plan

    def _assign(self, port: Port) -> int:
        """Choose a free ephemeral host port for a Service port, and save the choice."""
        with socket.socket() as probe:
            probe.bind((LOCALHOST, 0))
            number = self.numbers[port] = int(probe.getsockname()[1])
        # The mode does not create the file, so a request that was just withdrawn stays so.
        with suppress(OSError), (self._report_dir / DIRECTORY / str(port)).open("r+") as file:
            file.write(str(number))
            file.truncate()
        return number
