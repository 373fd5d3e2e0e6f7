"""The health of the control plane components as ComponentStatus objects, for ``kubectl get componentstatuses``.

Kubernetes probes fixed ports on its own host. knarr checks the leader election leases instead, so the result is
correct on every host.
"""

import time

from knarr.control.api import errors
from knarr.control.api.formats import times
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import Storage, key_of
from knarr.protos.k8s.core_v1_pb2 import ComponentStatus

LEASES = by_name("leases")


async def component_statuses(feed: Feed, storage: Storage) -> list[ComponentStatus]:
    """Return the health of the controller manager, the store and the scheduler."""
    return [
        _status("controller-manager", _leader_error(feed, "kube-controller-manager")),
        _status("etcd-0", await _store_error(storage)),
        _status("scheduler", _leader_error(feed, "kube-scheduler")),
    ]


def _leader_error(feed: Feed, name: str) -> str:
    lease = feed.cache(LEASES).get(key_of(LEASES, "kube-system", name))
    if lease is None or not lease.spec.holderIdentity:
        return f"the lease kube-system/{name} has no holder"
    if (age_s := times.seconds_since(lease.spec.renewTime, time.time())) > lease.spec.leaseDurationSeconds:
        return f"the lease kube-system/{name} was last renewed {times.human_duration(age_s)} ago"
    return ""


async def _store_error(storage: Storage) -> str:
    try:
        return "; ".join((await storage.status()).errors)
    except errors.ApiError as err:
        return err.message


def _status(name: str, error: str) -> ComponentStatus:
    condition = {"type": "Healthy", "status": str(not error), "message": error or "ok"}
    return ComponentStatus(metadata={"name": name}, conditions=[condition])
