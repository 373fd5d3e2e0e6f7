"""One machine of a cluster is upgraded at a time: it holds a Lease in the cluster meanwhile.

When two want it at the same moment, the store decides. A machine that dies gives it back by its silence.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from control.api import times
from control.api.nodes import UPGRADE_LEASE
from ctl.local.running.servers import api_servers
from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings

if TYPE_CHECKING:
    from protos.k8s.coordination_v1_pb2 import Lease

NAMESPACE, NAME = UPGRADE_LEASE
LEASE_S, RENEW_S = 180, 20.0
"""After how long a silent machine has lost the Lease, which is longer than clocks differ, and how often it is renewed.
A cluster with one control plane takes no renewals while that restarts."""
ANSWER_S, TRIES, PAUSE_S = 5.0, 5, 1.0
"""How long an API server may take, and how often all are asked, since busy ones accept no connection in time."""


@contextmanager
def alone(layout: Layout, settings: Settings, force: bool = False) -> Iterator[None]:
    """Keep other machines from being upgraded during the block. ``force``: even if one is.

    Without an answer of the cluster the block runs all the same: an upgrade may be what mends it. Raises LabError.
    """
    if not layout.admin_tls().ca.exists():  # only the node runtime has run here, so there is no cluster yet
        yield
        return
    lock, ended = _Lock(layout, settings), threading.Event()
    lock.take(force)
    renewal = threading.Thread(target=lock.keep, args=(ended,), name="renewal", daemon=True)
    renewal.start()
    try:
        yield
    finally:
        ended.set()
        renewal.join()
        lock.release()


def holder(lease: "Lease", now: float) -> str:
    """The node whose machine is being upgraded; empty if there is none any more. Pure."""
    is_over = abs(times.seconds_since(lease.spec.renewTime, now)) > lease.spec.leaseDurationSeconds
    return "" if is_over else lease.spec.holderIdentity


class _Lock:
    def __init__(self, layout: Layout, settings: Settings) -> None:
        from control.client import Client

        self._node = settings.node_name
        self._client = Client(api_servers(layout, settings), layout.admin_tls(), ANSWER_S, blocking=True)

    def take(self, force: bool) -> None:
        """Write this machine into the Lease. Raises LabError if there is another one."""
        from control.client import errors

        failures = 0
        while failures < TRIES:
            try:
                return self._write(force)
            except (errors.AlreadyExists, errors.Conflict, errors.NotFound):  # somebody was quicker
                continue
            except errors.ApiError:
                failures += 1
                time.sleep(PAUSE_S)

    def keep(self, ended: threading.Event) -> None:
        """Renew the Lease until ``ended``, or until another machine has taken it."""
        from control.client import errors

        with suppress(LabError):
            while not ended.wait(RENEW_S):
                with suppress(errors.ApiError):
                    self._write(force=False)

    def release(self) -> None:
        """Remove the Lease if it is still ours."""
        from control.client import errors
        from knarr.rpc.calls import finish
        from protos.k8s.coordination_v1_pb2 import Lease

        with suppress(errors.ApiError):
            lease = finish(self._client.get(Lease, NAME, NAMESPACE))
            if lease.spec.holderIdentity == self._node:
                finish(self._client.delete(Lease, NAME, NAMESPACE, uid=lease.metadata.uid))
        finish(self._client.aclose())

    def _write(self, force: bool) -> None:
        from control.client import errors
        from knarr.rpc.calls import finish
        from protos.k8s.coordination_v1_pb2 import Lease

        try:
            lease = finish(self._client.get(Lease, NAME, NAMESPACE))
        except errors.NotFound:
            lease = Lease(metadata={"name": NAME, "namespace": NAMESPACE})
        other = holder(lease, time.time())
        if other not in ("", self._node) and not force:
            since = times.human_duration(times.seconds_since(lease.spec.acquireTime))
            raise LabError(
                f"this machine is not to be upgraded now: {other} is, for {since} already, and the cluster can miss "
                f"one machine at a time. Run this again when {other} is done"
            )
        spec = lease.spec
        spec.renewTime.CopyFrom(times.now_micro())
        if other != self._node:
            spec.acquireTime.CopyFrom(spec.renewTime)
        spec.holderIdentity, spec.leaseDurationSeconds = self._node, LEASE_S
        finish(self._client.update(lease) if lease.metadata.resourceVersion else self._client.create(lease))
