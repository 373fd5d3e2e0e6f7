"""Finds and reserves a free ``--port-offset``, or a single port, for a temporary cluster."""

import atexit
import socket
from collections.abc import Iterable

from knarr.ctl.local.host.ports import check_ports
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.errors import AddressTaken, LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import claim
from knarr.ctl.local.state.resolution import node_address
from knarr.ctl.local.state.settings import Settings

_claimed: dict[int, socket.socket] = {}


def free_offset(layout: Layout, offsets: Iterable[int]) -> int:
    """Return the first port offset in ``offsets`` at which all of the cluster's ports are free.

    The offset is reserved until ``release_offset`` is called or this process exits. Otherwise a cluster that starts at
    the same time would find the same ports free, because no component is listening yet. Raises AddressTaken or
    LocalClusterError if there is no free offset.
    """
    failure: LocalClusterError | None = None
    for offset in offsets:
        if (reservation := claim(f"port offset {offset}")) is None:
            continue
        try:
            check_ports(components(LocalCluster(layout, Settings("probe", node_address(), offset, rest=True))))
        except AddressTaken as err:
            reservation.close()
            failure = failure or err
        else:
            _claimed[offset] = reservation
            return offset
    raise failure or LocalClusterError("every port offset is taken by clusters that are starting: try again")


def free_port() -> int:
    """Return a free TCP port, and reserve it so that no other call returns it until this process exits."""
    while True:
        with socket.socket() as probe:
            probe.bind(("0.0.0.0", 0))
            port: int = probe.getsockname()[1]
        if reservation := claim(f"port {port}"):
            atexit.register(reservation.close)  # atexit's reference also keeps the reservation open until then
            return port


def release_offset(offset: int) -> None:
    """Release a port offset. Offsets that this process did not reserve are ignored."""
    if offset in _claimed:
        _claimed.pop(offset).close()


@atexit.register
def _release_all() -> None:
    """Close the sockets that reserve port offsets, so that Python does not warn about them when it exits."""
    for offset in list(_claimed):
        release_offset(offset)
