"""Create the kube-system objects that scripts written for kind expect to find.

The coredns and kube-proxy pods are placeholders for knarr's proxy, which does both jobs (see
``control/kubelet/componentpods.py``). Editing these objects has no effect, so an admission policy warns about edits.
"""

import asyncio
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from knarr.concurrency.tasks import run_all
from knarr.containers.component_records import IMAGE_PREFIX, NAMESPACE
from knarr.containers.kind import differences
from knarr.control.api import errors, meta
from knarr.control.api.cluster.nodes import CONTROL_PLANE
from knarr.control.api.networking import ingress
from knarr.control.client import Client
from knarr.ctl.kind.kubeadm_objects import kubeadm_objects
from knarr.ctl.kind.warning_policies import warning_policies
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Pod
from knarr.protos.k8s.networking_v1_pb2 import IngressClass

COREFILE = """\
# knarr's proxy serves the cluster's DNS, as this file describes. It does not read the file.
.:53 {
    errors
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
    }
    forward . /etc/resolv.conf
}
"""
PROXY_CONFIG = """\
# knarr's proxy serves the Services. It does not read this file.
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
"""
POLL_S = 0.02
PODS_WAIT_S = 20.0


async def install(cluster: LocalCluster, warn: Callable[[str], None]) -> None:
    """Create kind's standard kube-system objects in a new cluster.

    A failure to create them is only a warning, because the user may have disabled an API or a controller.
    """
    async with client_of(cluster) as client:
        # kind has no default class, so the controller that a project installs gets the Ingresses that name none.
        annotations = {ingress.DEFAULT_CLASS: None, ingress.FALLBACK_CLASS: "true"}
        await client.patch(IngressClass, ingress.CLASS, {"metadata": {"annotations": annotations}})
        try:
            await _create_all(client, _workloads())
            ca = b64encode(cluster.layout.admin_tls().ca.read_bytes()).decode()
            await _create_all(client, kubeadm_objects(cluster.settings, ca, is_routed=cluster.settings.is_routed))
            if not await _wait_for_dns_pod(client):
                warn(f"the pod of coredns is not ready: see 'kubectl describe -n {NAMESPACE} deployment/coredns'")
            # The policies come last, because they would otherwise be evaluated for the controllers' first writes.
            await _create_all(client, warning_policies())
        except errors.ApiError as err:
            warn(f"some objects in {NAMESPACE} are missing: {err}")


async def _create_all(client: Client, objects: Iterable[Any]) -> None:
    """Create the objects concurrently, skipping any that already exist. Raises ApiError."""

    async def create(obj: Any) -> None:
        with suppress(errors.AlreadyExists):
            await client.create(obj)

    await run_all(*map(create, objects))


async def _wait_for_dns_pod(client: Client) -> bool:
    """Wait for the coredns pod to be ready, and return False on timeout.

    Scripts need the pod to exist, because ``kubectl wait`` fails if no pod matches its selector.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(PODS_WAIT_S):
            while True:
                pods = await client.list(Pod, NAMESPACE, label_selector="k8s-app=kube-dns")
                if any(map(meta.pod_is_ready, pods.items)):
                    return True
                await asyncio.sleep(POLL_S)
    return False


def _workloads() -> Iterator[Any]:
    dns = _workload("coredns", "kube-dns", "system-cluster-critical", {CONTROL_PLANE: ""})
    yield Deployment(**dns)
    yield DaemonSet(**_workload("kube-proxy", "kube-proxy", "system-node-critical", {}))
    for name, data in (("coredns", {"Corefile": COREFILE}), ("kube-proxy", {"config.conf": PROXY_CONFIG})):
        annotations = {differences.UNREAD_ANNOTATION: differences.digest_of(data)}
        yield ConfigMap(metadata={"name": name, "namespace": NAMESPACE, "annotations": annotations}, data=data)


def _workload(name: str, app: str, priority_class: str, node_selector: dict[str, str]) -> dict[str, Any]:
    labels = {"k8s-app": app}
    pod_spec = {
        "containers": [{"name": name, "image": f"{IMAGE_PREFIX}proxy", "imagePullPolicy": "Never"}],
        "automountServiceAccountToken": False,
        "hostNetwork": True,
        "nodeSelector": node_selector,
        "priorityClassName": priority_class,
        "tolerations": [{"operator": "Exists"}],
    }
    template = {"metadata": {"labels": labels}, "spec": pod_spec}
    return {
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    }
