"""Builds the ConfigMaps, service accounts and roles that kubeadm creates, and that scripts read or patch.

Source: kubeadm's reference, "Implementation details".

This module is pure (it does no I/O).
"""

from collections.abc import Iterator
from typing import Any

import yaml

from knarr.containers.component_records import NAMESPACE
from knarr.containers.kind import API_PORT
from knarr.control.api.security.jointokens import INFO_NAMESPACE, KUBECONFIG
from knarr.control.kubelet.config import settings as kubelet_settings
from knarr.ctl.kind.node_image import version_of
from knarr.ctl.local.membership import cluster_info
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, ServiceAccount

DOMAIN = "cluster.local"


def kubeadm_objects(settings: Settings, ca: str, is_routed: bool) -> Iterator[Any]:
    """Yield the Kubernetes objects that kubeadm would create in a new cluster.

    ``ca`` is the cluster's CA certificate in base64. ``is_routed`` says whether other clusters can reach the nodes.
    """
    yield from _cluster_info(settings, ca, is_routed)
    cluster = {
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "ClusterConfiguration",
        "clusterName": settings.cluster_name,
        "controlPlaneEndpoint": f"{settings.node_name}:{API_PORT}",
        "kubernetesVersion": version_of(settings),
        "networking": {"dnsDomain": DOMAIN, "podSubnet": settings.cluster_cidr, "serviceSubnet": settings.service_cidr},
    }
    yield _config_map("kubeadm-config", "ClusterConfiguration", cluster)
    kubelet = {
        "apiVersion": kubelet_settings.API_VERSION,
        "kind": kubelet_settings.KIND,
        "clusterDNS": [settings.cluster_dns],
        "clusterDomain": DOMAIN,
    }
    yield _config_map("kubelet-config", "kubelet", kubelet)
    readable = {"": ["endpoints", "services", "pods", "namespaces"], "discovery.k8s.io": ["endpointslices"]}
    rules = [
        {"apiGroups": [group], "resources": names, "verbs": ["list", "watch"]} for group, names in readable.items()
    ]
    yield rbac.ClusterRole(metadata={"name": "system:coredns"}, rules=rules)
    yield from _account("coredns", binding="system:coredns", role="system:coredns")
    yield from _account("kube-proxy", binding="kubeadm:node-proxier", role="system:node-proxier")


def _cluster_info(settings: Settings, ca: str, is_routed: bool) -> Iterator[Any]:
    """Yield the ``cluster-info`` ConfigMap, which publishes the API server's URL, and its RBAC objects."""
    server = f"{settings.node_name}:{API_PORT}" if is_routed else settings.at(settings.ip_for_pods, "rest")
    for obj in cluster_info.objects(settings, ca):
        if obj.metadata.namespace == INFO_NAMESPACE:
            if isinstance(obj, ConfigMap):
                obj.data[KUBECONFIG] = cluster_info.kubeconfig(f"https://{server}", ca)
            yield obj


def _config_map(name: str, key: str, document: object) -> ConfigMap:
    return ConfigMap(metadata={"name": name, "namespace": NAMESPACE}, data={key: yaml.safe_dump(document)})


def _account(name: str, binding: str, role: str) -> Iterator[Any]:
    yield ServiceAccount(metadata={"name": name, "namespace": NAMESPACE})
    yield rbac.ClusterRoleBinding(
        metadata={"name": binding},
        subjects=[rbac.Subject(kind="ServiceAccount", name=name, namespace=NAMESPACE)],
        roleRef=rbac.RoleRef(apiGroup=cluster_info.API, kind="ClusterRole", name=role),
    )
