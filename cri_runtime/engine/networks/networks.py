"""The networks of containers."""

import socket
from pathlib import Path

from cri_runtime.engine.containers.record import Container, Document, Port
from cri_runtime.engine.containers.settings import parse_port
from cri_runtime.engine.containers.translate import Wiring
from cri_runtime.engine.errors import Conflict, NotFound
from cri_runtime.engine.events import Events
from cri_runtime.engine.runtime import Runtime


class Networks:
    """The hooks of the containers' lifecycle."""

    is_needed = False

    def __init__(self, runtime: Runtime, state_dir: Path, table: dict[str, Container], events: Events) -> None:
        self._table = table

    def check(self, container: Container) -> list[str]:
        """Check and complete the network settings of a new container; returns warnings."""
        if not container.joined and (mode := container.host["NetworkMode"]) not in ("bridge", "host", "none"):
            raise NotFound(f"network {mode} not found")
        return []

    async def wiring(self, container: Container) -> Wiring:
        """The network of the next attempt's sandbox."""
        if container.joined:
            other = self._table.get(container.joined)
            if other is None or not other.is_running:
                raise Conflict(f"cannot join network of a non running container: {container.joined}")
            return Wiring(other.sandbox_id)
        if container.host["NetworkMode"] != "bridge":
            return Wiring(container.host["NetworkMode"])
        container.state.ports = []
        for text, bindings in container.host["PortBindings"].items():
            for each in bindings or ():
                with socket.create_server((each["HostIp"], int(each["HostPort"] or 0))) as probe:
                    number, protocol = parse_port(text)
                    container.state.ports.append(Port(number, probe.getsockname()[1], each["HostIp"], protocol))
        return Wiring("", container.state.ports)

    async def attach(self, container: Container) -> None:
        """The sandbox exists, and the container is started next."""

    async def detach(self, container: Container) -> None:
        """The container does not run, and its sandbox is stopped next. Idempotent."""

    def forget(self, container: Container) -> None:
        """The container is removed."""

    async def recover(self) -> None:
        """The table has the records; their states are those of the last engine."""

    def settings(self, container: Container) -> Document:
        """Docker's NetworkSettings."""
        ports: Document = {}
        for port in container.state.ports if container.is_running else ():
            ports.setdefault(port.inside, []).append(
                {"HostIp": port.host_ip or "0.0.0.0", "HostPort": str(port.host_port)}
            )
        return {"Ports": ports, "Networks": {}}
