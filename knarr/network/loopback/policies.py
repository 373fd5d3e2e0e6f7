"""The file in the address table through which the proxy tells the tracers what the NetworkPolicies allow.

It has the role that the nftables table has on a node with namespaces. The proxy evaluates the policies and writes the
result. Each tracer looks its pod's connections up in that result.
"""

import json
import os
import socket
from contextlib import suppress

from knarr.network import ranges
from knarr.network.loopback.cluster import ANY_ADDRESS, Cluster

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

FILE = "policies"
"""The name of the file, which exists only while there are policies. It holds a JSON object with these keys:

- ``openings`` is a list of sets of allowed connections, each of which is ``[peers, protocol, first port, last port]``.
- ``ingress`` and ``egress`` map the address of each isolated pod, as a decimal number, to an index into ``openings``.
- ``hosts`` has the addresses of the nodes, which may connect to any pod.
- ``closed`` maps ``PROTOCOL ADDRESS PORT`` of a Service to the clients that may not connect to it.
"""


class Policies:
    """The current result of a cluster's NetworkPolicies. The methods raise OSError."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._path = f"{cluster.table}/{FILE}"
        self._version = 0, 0, 0
        self._rules: dict[str, Any] = {}

    def _current(self) -> dict[str, Any]:
        # Only a power failure leaves the file incomplete. It then describes no running pod, and a new pod that a policy
        # selects does not start before the proxy has replaced the file.
        with suppress(FileNotFoundError, ValueError):
            status = os.stat(self._path)
            if self._version != (version := (status.st_ino, status.st_mtime_ns, status.st_size)):
                with open(self._path, "rb") as file:
                    self._rules = json.load(file)
                self._version = version
            return self._rules
        return {}

    def exist(self) -> bool:
        """Return whether the cluster has any policies."""
        return os.access(self._path, os.F_OK)

    def allow(self, source: str, ip: str, port: int, kind: int) -> bool:
        """Return whether the pod with the address ``source`` may connect or send to an address and port."""
        if not (rules := self._current()):
            return True
        client = ranges.number(source)
        if ":" in ip:  # policies allow only IPv4, because pods with namespaces have no IPv6 routes
            return str(client) not in rules["egress"]
        protocol = "TCP" if kind == socket.SOCK_STREAM else "UDP"
        target, target_port = self._cluster.follow(ip, port, kind)
        if target != ip and target.startswith("127."):  # a Service, whose proxy chooses among the allowed backends
            keys = (f"{protocol} {address} {port}" for address in (ip, ANY_ADDRESS))
            return not any(ranges.contains(rules["closed"].get(key, ()), client) for key in keys)
        server = ranges.number(target)
        is_on_host = self._cluster.is_gateway(target) or (
            self._cluster.is_node(target) and not self._cluster.contains(target)
        )
        if server == client or is_on_host or ranges.contains(rules["hosts"], client):
            return True

        def is_open(direction: str, pod: int, peer: int) -> bool:
            index = rules[direction].get(str(pod))
            return index is None or any(
                name in ("", protocol) and first <= target_port <= last and ranges.contains(peers, peer)
                for peers, name, first, last in rules["openings"][index]
            )

        return is_open("egress", client, server) and is_open("ingress", server, client)
