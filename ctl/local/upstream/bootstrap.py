"""Sets up a cluster on Kubernetes' API server: creates its initial objects, and waits until it can run pods."""

import asyncio
import json
import zlib
from collections.abc import Iterator
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.cluster import default_objects
from knarr.control.api.groups import metrics
from knarr.control.api.serialization.encode import encode
from knarr.control.client import Client
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.host.converge import Reporter
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.pki import METRICS_SERVICE
from knarr.ctl.local.upstream import ingress_warning, roles
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Service, ServiceAccount
from knarr.storage.files import replace_file

CHECKSUM = "knarr.dev/checksum"
"""The annotation that marks an object as managed by knarr. Its value is a checksum of the desired content."""
POLL_S = 0.1
SETTLE_S = 60.0


async def install(cluster: LocalCluster, report: Reporter) -> None:
    """Record the Kubernetes version, and create the roles and default objects that the components need.

    A failure raises LocalClusterError in a new cluster, and is a warning otherwise. Unchanged objects are not
    rewritten, because admission webhooks are not running yet.
    """
    settings = cluster.settings
    replace_file(cluster.layout.data_version, f"{settings.kubernetes_version}\n", durable=True)
    async with client_of(cluster, field_manager="knarr") as client:
        for obj in (
            *roles.objects(bool(settings.hollow)),
            *ingress_warning.objects(),
            default_objects.storage_class(),
            default_objects.ingress_class(),
            default_objects.dns_service(settings.cluster_dns),
        ):
            await _ensure(cluster, client, obj, report)


async def finish(cluster: LocalCluster, report: Reporter) -> None:
    """Register the metrics API, and wait for it and for the default service account. Raises LocalClusterError."""
    deadline = asyncio.get_running_loop().time() + SETTLE_S
    async with client_of(cluster, field_manager="knarr") as client:
        for obj in _metrics_objects(cluster):
            await _ensure(cluster, client, obj, report)
        with waiting_for("the default service account and the metrics API", cluster.layout.log("controllers")):
            while problem := await _pending(client):
                if asyncio.get_running_loop().time() > deadline:
                    break
                await asyncio.sleep(POLL_S)
    if problem:  # not an error, because the user may have disabled the controller
        report(f"warning: {problem}; see {cluster.layout.logs}")


def _metrics_objects(cluster: LocalCluster) -> Iterator[Any]:
    """Yield the Service and the APIServices that register knarr's metrics API."""
    service = {"name": METRICS_SERVICE, "namespace": "kube-system"}
    # Endpoints cannot have a loopback address, but an ExternalName Service can.
    yield Service(metadata=service, spec={"type": "ExternalName", "externalName": "127.0.0.1"})
    spec = {
        "group": metrics.NAME,
        "service": {**service, "port": cluster.settings.port("addons")},
        "caBundle": (cluster.layout.pki / "ca.crt").read_bytes(),
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
    }
    for version in metrics.VERSIONS:
        yield APIService(metadata={"name": f"{version}.{metrics.NAME}"}, spec={**spec, "version": version})


async def _ensure(cluster: LocalCluster, client: Client, desired: Any, report: Reporter) -> None:
    try:
        await _write(client, desired)
    except errors.ApiError as err:
        problem = f"cannot write {meta.describe(desired)}: {err}"
        # In an existing cluster, the cause may be a webhook whose pod can only run if the start continues.
        if not cluster.layout.config.exists() and not cluster.settings.restored:
            raise LocalClusterError(problem) from err
        report(f"warning: {problem}; run 'ctl up' again")


async def _write(client: Client, desired: Any) -> None:
    """Create an object, or update it if knarr created an older version. Objects created by the user are kept."""
    checksum = f"{zlib.crc32(json.dumps(encode(desired), sort_keys=True).encode()):08x}"
    desired.metadata.annotations[CHECKSUM] = checksum
    try:
        current = await client.get(type(desired), desired.metadata.name, desired.metadata.namespace)
    except errors.NotFound:
        await client.create(desired)
        return
    if current.metadata.annotations.get(CHECKSUM, checksum) != checksum and not _is_other_server(current):
        desired.metadata.resourceVersion = current.metadata.resourceVersion
        await client.update(desired)


def _is_other_server(obj: Any) -> bool:
    """Whether the user has pointed the metrics API to another server, such as metrics-server."""
    return isinstance(obj, APIService) and obj.spec.service.name != METRICS_SERVICE


async def _pending(client: Client) -> str:
    """Return the reason why the cluster is not ready for pods yet, or an empty string if it is ready."""
    try:
        # Without the account a pod is rejected, and without the ConfigMap its token volume cannot be mounted.
        await client.get(ServiceAccount, "default", "default")
        await client.get(ConfigMap, "kube-root-ca.crt", "default")
        apis = [await client.get(APIService, f"{version}.{metrics.NAME}") for version in metrics.VERSIONS]
    except errors.ApiError as err:
        return f"the cluster is not ready for pods: {err}"
    for api in apis:
        if not _is_other_server(api) and not any(condition.status == "True" for condition in api.status.conditions):
            return f"the APIService {api.metadata.name} is not available"
    return ""
