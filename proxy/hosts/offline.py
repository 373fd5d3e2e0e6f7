"""Keeps a single-host cluster's IP address usable while the host is offline, as when Wi-Fi is turned off.

The kubelet and the API server listen on that address, so logs, exec and API access from pods depend on it. This module
adds a local route for the address, and removes the route when the network returns. If the host then has a new address,
the supervisor moves the cluster to it.
"""

import logging
from ipaddress import ip_address

from knarr.linux.addresses import source_address
from knarr.proxy.hosts import routes
from knarr.proxy.hosts.routes import AnyIPRoutes, RouteError

log = logging.getLogger(__name__)


class OfflineAddress:
    """Maintains a local route for the node's IP address while the host is offline."""

    def __init__(self, local_routes: AnyIPRoutes) -> None:
        self._routes = local_routes
        self._saved = ""

    def keep(self, address: str) -> None:
        """Add a local route for ``address`` if the host is offline, and remove the route otherwise.

        Pass an empty address if the cluster has several hosts.
        """
        desired = address if address and _is_offline(address) else ""
        for stale in {self._saved, address} - {"", desired}:  # a killed proxy may have left a route for ``address``
            if _is_routable(stale):
                self._routes.remove(stale)
        if desired and desired != self._saved:
            try:
                self._routes.make(desired)
            except RouteError as err:
                return log.warning("cannot keep the node's address", extra={"cause": str(err)})
            log.info("this host has no network: keeping the node's address", extra={"address": desired})
        self._saved = desired
        return None


def _is_routable(address: str) -> bool:
    return ":" not in address and not ip_address(address).is_loopback


def _is_offline(address: str) -> bool:
    """Whether the host has lost ``address``, and has no route to its network either."""
    if not _is_routable(address) or address in routes.own_addresses():
        return False
    neighbors = (ip_address(int(ip_address(address)) ^ bit) for bit in (1, 2))  # one may be the broadcast address
    return not any(source_address(str(neighbor)) for neighbor in neighbors)
