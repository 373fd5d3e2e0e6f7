"""Builds the API objects that publish what other hosts need to join the cluster.

Source: kubeadm's reference, "Implementation details": the objects of token-based discovery and of TLS bootstrap.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

from knarr.control.api.cluster.apiservers import KEY, NAME, NAMESPACE
from knarr.control.api.security.jointokens import GROUP, INFO, INFO_NAMESPACE, KUBECONFIG
from knarr.ctl.local.state.options import NODES
from knarr.ctl.local.state.setting_fields import settings_for
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

SETTINGS, SETTINGS_NAMESPACE = NAME, NAMESPACE
"""The ConfigMap with the settings that all hosts of a cluster share."""
API = "rbac.authorization.k8s.io"
ANONYMOUS = "system:anonymous"


def write_shared(settings: Settings, api: str) -> dict[str, str]:
    """Serialize the cluster-wide settings as ConfigMap data. ``api`` is a comma-separated list of API servers."""
    shared = {"network": settings.network, _api_key(settings): api} | settings_for(NODES, asdict(settings))
    for name in ("kubernetes_version", "pods", "services"):
        if not shared[name]:  # keep the released format
            del shared[name]
    return {"settings.json": json.dumps(shared), KEY: api.replace(",", "\n") + "\n"}


def read_shared(local: Settings, data: dict[str, str]) -> Settings:
    """Return ``local`` updated with the cluster-wide settings in the ConfigMap ``data``.

    Settings that an older cluster does not publish keep their local values. Raises ValueError, KeyError, TypeError.
    """
    shared = json.loads(data["settings.json"])
    node = replace(local, **settings_for(NODES, shared))
    return replace(node, network=int(shared["network"]), joined=str(shared[_api_key(node)]))


def _api_key(settings: Settings) -> str:
    """Return the JSON key under which the API server addresses are published.

    A cluster that uses newer features has a different key, so that older releases refuse to join instead of
    misbehaving.
    """
    if settings.pods or settings.services:
        return "api_with_ranges"
    return "api" if settings.grpc_server else "http_api"


def kubeconfig(server: str, ca: str) -> str:
    """Return the kubeconfig for the cluster-info ConfigMap. ``ca`` is a base64-encoded PEM certificate."""
    cluster = {"name": "", "cluster": {"server": server, "certificate-authority-data": ca}}
    return json.dumps({"apiVersion": "v1", "kind": "Config", "clusters": [cluster]}, separators=(",", ":"))


def objects(settings: Settings, ca: str, api: str = "") -> Iterator[Any]:
    """Yield the ConfigMaps and RBAC objects that let hosts join with a token. ``api`` lists the API servers."""
    server = f"https://{settings.at(settings.node_ip, 'rest')}"
    yield ConfigMap(metadata={"name": INFO, "namespace": INFO_NAMESPACE}, data={KUBECONFIG: kubeconfig(server, ca)})
    shared = write_shared(settings, api or settings.at(settings.node_ip, "apiserver"))
    yield ConfigMap(metadata={"name": SETTINGS, "namespace": SETTINGS_NAMESPACE}, data=shared)
    yield from _read_access("kubeadm:bootstrap-signer-clusterinfo", INFO_NAMESPACE, INFO, "User", ANONYMOUS)
    yield from _read_access("knarr:shared-settings", SETTINGS_NAMESPACE, SETTINGS, "Group", GROUP)
    certificates = rbac.PolicyRule(
        apiGroups=["certificates.k8s.io"],
        resources=["certificatesigningrequests"],
        verbs=["create", "get", "list", "watch"],
    )
    nodes = rbac.PolicyRule(apiGroups=[""], resources=["nodes"], verbs=["get"])
    for name, rule in (("system:node-bootstrapper", certificates), ("kubeadm:get-nodes", nodes)):
        yield rbac.ClusterRole(metadata={"name": name}, rules=[rule])
        subject = rbac.Subject(kind="Group", apiGroup=API, name=GROUP)
        role = rbac.RoleRef(apiGroup=API, kind="ClusterRole", name=name)
        yield rbac.ClusterRoleBinding(metadata={"name": name}, subjects=[subject], roleRef=role)


def _read_access(name: str, namespace: str, config_map: str, kind: str, reader: str) -> Iterator[Any]:
    """Yield a Role and a RoleBinding that let ``reader`` read one ConfigMap."""
    rule = rbac.PolicyRule(apiGroups=[""], resources=["configmaps"], resourceNames=[config_map], verbs=["get"])
    yield rbac.Role(metadata={"name": name, "namespace": namespace}, rules=[rule])
    subject = rbac.Subject(kind=kind, apiGroup=API, name=reader)
    role = rbac.RoleRef(apiGroup=API, kind="Role", name=name)
    yield rbac.RoleBinding(metadata={"name": name, "namespace": namespace}, subjects=[subject], roleRef=role)
