"""Lists the servers of a pod, whether or not the pod has a network namespace."""

from collections.abc import Mapping
from typing import Any

from knarr.linux.port_holder import Server, read_servers
from knarr.network.loopback.addresses import IPV6, LOCALHOST, LOOPBACK, OWN, scope_of

_SHOWN = {**dict.fromkeys(OWN, "0.0.0.0"), LOOPBACK: LOCALHOST, IPV6: "::1"}
"""The address that a server has in its pod, for each scope. Other pods cannot reach a server that has only IPv6."""


def servers_of_pod(protocol: int, info: Mapping[str, Any]) -> list[Server]:
    """Return a pod's server sockets, given the ``info`` of a container's verbose CRI status. Raises OSError."""
    if not (site := info.get("site")):
        return read_servers(protocol, info.get("pid", 0))
    found = []
    for server in read_servers(protocol, "thread-self"):
        ip = server.address.removeprefix("::ffff:")
        if server.port == site and (address := _SHOWN.get(scope_of((ip, site)))):
            high, low = map(int, ip.split(".")[2:])
            found.append(server._replace(address=address, port=high << 8 | low))
    return found
