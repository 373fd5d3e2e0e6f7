"""The health of the control plane's parts as ComponentStatus objects, for ``kubectl get componentstatuses``.

Kubernetes asks fixed ports of its own machine. Here the leases of the leaders decide, so the answer is right on every
machine.
"""

import time

from control.api import errors, times
from control.api.kinds import by_name
from control.apiserver.store.feed import Feed
from control.apiserver.store.storage import Storage, key_of
from protos.k8s.core_v1_pb2 import ComponentStatus

LEASES = by_name("leases")


async def component_statuses(feed: Feed, storage: Storage) -> list[ComponentStatus]:
    """The controllers, the store and the scheduler."""
    return [
        _status("controller-manager", _leader_trouble(feed, "kube-controller-manager")),
        _status("etcd-0", await _store_trouble(storage)),
        _status("scheduler", _leader_trouble(feed, "kube-scheduler")),
    ]


def _leader_trouble(feed: Feed, name: str) -> str:
    lease = feed.cache(LEASES).get(key_of(LEASES, "kube-system", name))
    if lease is None or not lease.spec.holderIdentity:
        return f"nobody holds the lease kube-system/{name}"
    if (age_s := times.seconds_since(lease.spec.renewTime, time.time())) > lease.spec.leaseDurationSeconds:
        return f"the lease kube-system/{name} was last renewed {times.human_duration(age_s)} ago"
    return ""


async def _store_trouble(storage: Storage) -> str:
    try:
        return "; ".join((await storage.status()).errors)
    except errors.ApiError as err:
        return err.message


def _status(name: str, trouble: str) -> ComponentStatus:
    condition = {"type": "Healthy", "status": str(not trouble), "message": trouble or "ok"}
    return ComponentStatus(metadata={"name": name}, conditions=[condition])
