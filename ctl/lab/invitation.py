"""The facts that other machines need to join the cluster, as objects that they may read. Pure.

Source: kubeadm's reference, "Implementation details": the objects of token-based discovery and of TLS bootstrap.
"""

import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Any

from control.api.apiservers import KEY, NAME, NAMESPACE
from control.api.jointokens import GROUP, INFO, INFO_NAMESPACE, KUBECONFIG
from ctl.lab.settings import Settings
from protos.k8s import rbac_v1_pb2 as rbac
from protos.k8s.core_v1_pb2 import ConfigMap

SETTINGS, SETTINGS_NAMESPACE = NAME, NAMESPACE
"""The ConfigMap with the settings that all machines of a cluster share."""
API = "rbac.authorization.k8s.io"
ANONYMOUS = "system:anonymous"


@dataclass(frozen=True)
class Shared:
    """The shared settings: the number of the address ranges, the addresses of the gRPC API (comma-separated), the range
    of addresses of load balancers on the machines' network, whether traffic between pods is encrypted, and whether the
    kernel balances pods' connections to services."""

    network: int
    api: str
    lan: str = ""
    wireguard: bool = False
    kernel_path: bool = True


def write_shared(shared: Shared) -> dict[str, str]:
    """The data of the ConfigMap."""
    return {"settings.json": json.dumps(asdict(shared)), KEY: shared.api.replace(",", "\n") + "\n"}


def read_shared(data: dict[str, str]) -> Shared:
    """Read them. Raises ValueError, KeyError, TypeError for other data."""
    fields = json.loads(data["settings.json"])
    return Shared(
        network=int(fields["network"]),
        api=str(fields["api"]),
        lan=str(fields.get("lan", "")),
        wireguard=bool(fields.get("wireguard")),
        kernel_path=bool(fields.get("kernel_path", True)),
    )


def shared(settings: Settings, api: str) -> Shared:
    """The settings of this machine that others need. ``api``: the API servers, comma-separated."""
    return Shared(settings.network, api, settings.lan, settings.wireguard, settings.kernel_path)


def kubeconfig(server: str, ca: str) -> str:
    """The text that the tokens sign: where the cluster answers, and its CA (base64 of PEM)."""
    cluster = {"name": "", "cluster": {"server": server, "certificate-authority-data": ca}}
    return json.dumps({"apiVersion": "v1", "kind": "Config", "clusters": [cluster]}, separators=(",", ":"))


def objects(settings: Settings, ca: str, api: str = "") -> Iterator[Any]:
    """The objects that open a cluster to machines with a token. ``api``: the API servers, if there are several."""
    server = f"https://{settings.at(settings.node_ip, 'rest')}"
    yield ConfigMap(metadata={"name": INFO, "namespace": INFO_NAMESPACE}, data={KUBECONFIG: kubeconfig(server, ca)})
    known = shared(settings, api or settings.at(settings.node_ip, "apiserver"))
    yield ConfigMap(metadata={"name": SETTINGS, "namespace": SETTINGS_NAMESPACE}, data=write_shared(known))
    yield from _readable("kubeadm:bootstrap-signer-clusterinfo", INFO_NAMESPACE, INFO, "User", ANONYMOUS)
    yield from _readable("knarr:shared-settings", SETTINGS_NAMESPACE, SETTINGS, "Group", GROUP)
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


def _readable(name: str, namespace: str, config_map: str, kind: str, reader: str) -> Iterator[Any]:
    """A role that lets ``reader`` read one ConfigMap, and its binding."""
    rule = rbac.PolicyRule(apiGroups=[""], resources=["configmaps"], resourceNames=[config_map], verbs=["get"])
    yield rbac.Role(metadata={"name": name, "namespace": namespace}, rules=[rule])
    subject = rbac.Subject(kind=kind, apiGroup=API, name=reader)
    role = rbac.RoleRef(apiGroup=API, kind="Role", name=name)
    yield rbac.RoleBinding(metadata={"name": name, "namespace": namespace}, subjects=[subject], roleRef=role)
