"""Uses a Lease to ensure that only one host of a cluster is upgraded at a time."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from knarr.control.api.cluster.nodes import UPGRADE_LEASE
from knarr.control.api.formats import times
from knarr.ctl.local.host.clients import api_servers
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
lazy from knarr.control.client import Client, errors
lazy from knarr.protos.k8s.coordination_v1_pb2 import Lease
lazy from knarr.rpc.blocking_client import run_blocking

NAMESPACE, NAME = UPGRADE_LEASE
LEASE_S, RENEW_S = 180, 20.0
"""The upgrade Lease's duration and renewal interval. The duration covers clock skew and an API server restart."""
TIMEOUT_S, TRIES, PAUSE_S = 5.0, 5, 1.0
"""The request timeout, the number of attempts, and the pause between attempts when acquiring the Lease."""


@contextmanager
def upgrade_lock(cluster: LocalCluster, force: bool = False) -> Iterator[None]:
    """Prevent other hosts from upgrading during the block.

    Raises LocalClusterError if another host is already upgrading, unless ``force`` is true. If the cluster does not
    respond, the block runs anyway, because the upgrade may be the fix.
    """
    if not cluster.layout.admin_tls().ca.exists():  # only the node runtime has run here, so there is no cluster yet
        yield
        return
    if cluster.settings.control_plane.is_upstream:  # there is no quorum to lose
        yield
        return
    lock = _Lock(cluster)
    stopped = threading.Event()
    lock.take(force)
    renewal = threading.Thread(target=lock.keep, args=(stopped,), name="renewal", daemon=True)
    renewal.start()
    try:
        yield
    finally:
        stopped.set()
        renewal.join()
        lock.release()


def holder(lease: Lease, now: float) -> str:
    """Return the name of the node that is being upgraded, or an empty string if the Lease has expired."""
    is_expired = abs(times.seconds_since(lease.spec.renewTime, now)) > lease.spec.leaseDurationSeconds
    return "" if is_expired else lease.spec.holderIdentity


class _Lock:
    def __init__(self, cluster: LocalCluster) -> None:
        self._node = cluster.settings.node_name
        self._client = Client(api_servers(cluster), cluster.layout.admin_tls(), TIMEOUT_S, blocking=True)

    def take(self, force: bool) -> None:
        """Acquire the Lease. Raises LocalClusterError if another host holds it."""
        failures = 0
        while failures < TRIES:
            try:
                return self._write(force)
            except errors.AlreadyExists, errors.Conflict, errors.NotFound:  # lost a race with another host
                continue
            except errors.ApiError:
                failures += 1
                time.sleep(PAUSE_S)

    def keep(self, stopped: threading.Event) -> None:
        """Renew the Lease until ``stopped`` is set, or until another host has taken it."""
        with suppress(LocalClusterError):
            while not stopped.wait(RENEW_S):
                with suppress(errors.ApiError):
                    self._write(force=False)

    def release(self) -> None:
        """Remove the Lease if this host still holds it."""
        with suppress(errors.ApiError):
            lease = run_blocking(self._client.get(Lease, NAME, NAMESPACE))
            if lease.spec.holderIdentity == self._node:
                run_blocking(self._client.delete(Lease, NAME, NAMESPACE, uid=lease.metadata.uid))
        run_blocking(self._client.aclose())

    def _write(self, force: bool) -> None:
        try:
            lease = run_blocking(self._client.get(Lease, NAME, NAMESPACE))
        except errors.NotFound:
            lease = Lease(metadata={"name": NAME, "namespace": NAMESPACE})
        other = holder(lease, time.time())
        if other not in ("", self._node) and not force:
            since = times.human_duration(times.seconds_since(lease.spec.acquireTime))
            raise LocalClusterError(
                f"this host cannot be upgraded now: {other} has been upgrading for {since}, and the cluster can only "
                f"lose one host at a time. Run this again when {other} is done"
            )
        spec = lease.spec
        spec.renewTime.CopyFrom(times.now_micro())
        if other != self._node:
            spec.acquireTime.CopyFrom(spec.renewTime)
        spec.holderIdentity = self._node
        spec.leaseDurationSeconds = LEASE_S
        run_blocking(self._client.update(lease) if lease.metadata.resourceVersion else self._client.create(lease))
