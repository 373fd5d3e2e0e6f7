"""The published ports of a Docker container."""

from collections.abc import Mapping
from typing import Any

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.urls.model import NotReady, Socket, Target, scheme_of, speaks_http
from knarr.ctl.lib.errors import CtlError
from knarr.network.forwarded_ports import ANY


def published_targets(details: Mapping[str, Any]) -> dict[int, Target]:
    """Map each published TCP port of a container to its addresses on the host."""
    ports: dict[str, Any] = details["NetworkSettings"]["Ports"] or {}
    published = {int(port[:-4]): bindings for port, bindings in ports.items() if port.endswith("/tcp") and bindings}
    targets = {}
    for port, bindings in sorted(published.items()):
        sockets = tuple(Socket(item["HostIp"] or ANY, int(item["HostPort"])) for item in bindings)
        targets[port] = Target(scheme_of(port), sockets, is_http=speaks_http(port), is_published=True)
    return targets


class Container:
    """A Docker container whose URLs are being looked up."""

    def __init__(self, engine: Client, name: str) -> None:
        self._engine = engine
        self._name = name

    async def targets(self) -> list[Target]:
        """Return the host addresses of each published TCP port. Raises NotReady or CtlError."""
        container = self._engine.inspect_container(path_of(self._name))
        if container["State"]["Status"] == "restarting":
            raise NotReady("is restarting")
        if container["State"]["Status"] != "running":
            raise CtlError(f"container {self._name} is not running: its state is {container['State']['Status']}")
        if not (published := published_targets(container)):
            raise CtlError(f"container {self._name} publishes no TCP port: create it with -p, such as -p 8080:80")
        return [*published.values()]

    async def check_backends(self, target: Target) -> str:
        """Return an empty string, because a container has no backends to check."""
        return ""
