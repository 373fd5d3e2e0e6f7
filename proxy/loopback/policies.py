"""Hands the result of the NetworkPolicies to the processes that trace the pods, which then enforce it."""

import json
import logging
from collections.abc import Sequence
from pathlib import Path

from knarr.control.api.networking.isolation import Isolation
from knarr.network.loopback import policies
from knarr.network.loopback.cluster import Cluster
from knarr.network.loopback.host_sockets import notify_tracers
from knarr.proxy.policy.packetfilter import PacketFilter
from knarr.proxy.policy.ruleset import Closed
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)


def encode(isolation: Isolation, closed: Sequence[Closed]) -> str:
    """Return the content of the file that ``knarr/network/loopback/policies.py`` describes."""
    rules = {name: getattr(isolation, name) for name in ("openings", "ingress", "egress", "hosts")}
    ports = {f"{port.protocol} {port.address} {port.port}": port.clients for port in closed}
    return json.dumps({**rules, "closed": ports})


class PolicyFile(PacketFilter):
    """Takes the place of the nftables table. The file stays when the proxy exits, so the policies stay in effect."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__("", "")
        self._path = Path(cluster.table, policies.FILE)
        self._content: str | None = None

    def filter_bridges(self, isolation: Isolation, local_pods: Sequence[str]) -> None:
        pass

    def keep(self, isolation: Isolation, closed: Sequence[Closed]) -> bool:
        return self._replace(encode(isolation, closed))

    def remove(self) -> None:
        self._replace("")

    def _replace(self, content: str) -> bool:
        if content == self._content:
            return True
        try:
            if content:
                replace_file(self._path, content, 0o600, durable=False)
            else:
                self._path.unlink(missing_ok=True)
        except OSError as err:
            log.error("network policies are not enforced", extra={"cause": str(err)})
            self._table_error = str(err)
            return False
        self._content, self._table_error = content, ""
        # The tracers then silence the open connections that are now forbidden, and revive those that are allowed again.
        for notification in notify_tracers([*self._path.parent.glob("*@netns")]):
            notification.close()
        return True
