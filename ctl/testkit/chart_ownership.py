"""Proves that the fixture has installed an object of a chart.

A release's revisions are deleted with the namespace of its test, but its cluster-scoped objects remain. So the fixture
stores a *receipt* for each release that it installs and each hook that it runs, as a ConfigMap in kube-system. It does
so before helm runs, because a parallel test may find the objects at once.
"""

from collections.abc import Collection
from contextlib import suppress
from hashlib import sha256

from knarr.control.api.meta import ApiObject
from knarr.control.client import Client, errors
from knarr.ctl.client.helm.history import release_of
from knarr.ctl.client.objects.charts import HOOK
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.targets.pods.objects.rules import key_of_object
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

NAMESPACE = "kube-system"
LABEL = "knarr.dev/chart-receipt"


def release_receipt(namespace: str, name: str) -> str:
    """The receipt for the ordinary objects of a release. Pure."""
    return f"release {namespace}/{name}"


def hook_receipt(key: Key) -> str:
    """The receipt for a hook, whose object does not name its release. Pure."""
    return f"hook {key.kind} {key.namespace}/{key.name}"


def is_from_fixture(live: ApiObject, receipts: Collection[str]) -> bool:
    """Whether helm has created an object for the fixture. Pure."""
    if HOOK in live.metadata.annotations:
        return hook_receipt(key_of_object(live)) in receipts
    return release_receipt(*release_of(live)) in receipts


async def read_receipts(client: Client) -> set[str]:
    """All receipts of the cluster. Raises ApiError."""
    page = await client.list(ConfigMap, NAMESPACE, LABEL)
    return {item.data["receipt"] for item in page.items}


async def store_receipt(client: Client, receipt: str) -> None:
    """Store a receipt, unless it exists. Raises ApiError."""
    digest = sha256(receipt.encode()).hexdigest()[:32]
    metadata = {"name": f"knarr-chart-{digest}", "namespace": NAMESPACE, "labels": {LABEL: "v1"}}
    with suppress(errors.AlreadyExists):
        await client.create(ConfigMap(metadata=metadata, data={"receipt": receipt}))
