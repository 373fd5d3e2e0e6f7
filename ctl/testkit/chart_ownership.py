"""Tracks which Helm releases and hooks the test fixture has installed, so that later tests may take them over.

A release's history is deleted with its test's namespace, but its cluster-scoped objects remain. So the fixture records
each release and hook in a kube-system ConfigMap, called a *receipt*. The receipt is written before helm runs, because a
parallel test may see the objects immediately.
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
    """Return the string that records that the test fixture has installed a Helm release."""
    return f"release {namespace}/{name}"


def hook_receipt(key: Key) -> str:
    """Return the string that records that the test fixture has run a Helm hook."""
    return f"hook {key.kind} {key.namespace}/{key.name}"


def is_from_fixture(live: ApiObject, receipts: Collection[str]) -> bool:
    """Return whether the object belongs to a Helm release or hook that the test fixture has installed."""
    if HOOK in live.metadata.annotations:
        return hook_receipt(key_of_object(live)) in receipts
    return release_receipt(*release_of(live)) in receipts


async def read_receipts(client: Client) -> set[str]:
    """Return the records of all Helm releases and hooks that the test fixture has installed. Raises ApiError."""
    page = await client.list(ConfigMap, NAMESPACE, LABEL)
    return {item.data["receipt"] for item in page.items}


async def store_receipt(client: Client, receipt: str) -> None:
    """Record in a ConfigMap that the test fixture has installed a Helm release or hook. Raises ApiError."""
    digest = sha256(receipt.encode()).hexdigest()[:32]
    metadata = {"name": f"knarr-chart-{digest}", "namespace": NAMESPACE, "labels": {LABEL: "v1"}}
    with suppress(errors.AlreadyExists):
        await client.create(ConfigMap(metadata=metadata, data={"receipt": receipt}))
