"""Supports joining a cluster that was created by kubeadm.

The settings come from the ConfigMaps ``kubeadm-config``, ``kubelet-config`` and, if it exists, ``kube-proxy``. Source:
kubeadm's reference, "Implementation details".
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any

lazy from cryptography import x509

from knarr.control.api.codec import yaml_documents
from knarr.control.api.security import nodecertificates
from knarr.ctl.local.membership.discovery import ClusterApi, Refused
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import SERVING
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.pki import write_private
from knarr.ctl.local.state.resolution import free_network
from knarr.ctl.local.state.settings import Settings

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric import ec

NAMESPACE = "kube-system"
CLUSTER = "kubeadm-config"
KUBELET = "kubelet-config"
PROXY = "kube-proxy"
YEAR = timedelta(days=365)
PROXY_RESOURCES = (
    *("nodes", "pods", "namespaces", "services", "endpoints", "endpointslices.discovery.k8s.io"),
    *(f"{resource}.networking.k8s.io" for resource in ("networkpolicies", "ingresses", "ingressclasses")),
)
"""The resources that knarr's proxy reads. Kubernetes lets nodes read only some of them."""
GRANT = (
    f"kubectl create clusterrole knarr-proxy --verb=get,list,watch --resource={','.join(PROXY_RESOURCES)}",
    "kubectl create clusterrolebinding knarr-proxy --clusterrole=knarr-proxy --group=system:nodes",
)
REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"


@dataclass(frozen=True)
class KubeadmConfig:
    """The settings of a kubeadm cluster that a joining node needs.

    ``has_proxy`` is true if the cluster runs kube-proxy. ``approves`` is true if an administrator must approve the
    kubelets' serving certificates.
    """

    pods: str
    services: str
    dns: str
    has_proxy: bool = False
    approves: bool = False


def fetch_config(api: ClusterApi) -> KubeadmConfig:
    """Fetch the settings that the cluster publishes to holders of a token. Raises LocalClusterError."""
    config_maps: dict[str, Mapping[str, str]] = {}
    for name in (CLUSTER, KUBELET, PROXY):
        try:
            config_maps[name] = api.call("GET", f"/api/v1/namespaces/{NAMESPACE}/configmaps/{name}").get("data") or {}
        except Refused as err:
            if name != PROXY:
                raise LocalClusterError(
                    f"this token cannot read the cluster's join configuration ({err}): if the cluster was created by "
                    "neither 'ctl up' nor kubeadm, start the kubelet yourself: see docs/operate/other-clusters.md"
                ) from err
    return read(config_maps)


def read(config_maps: Mapping[str, Mapping[str, str]]) -> KubeadmConfig:
    """Parse kubeadm's settings. ``config_maps`` maps each ConfigMap's name to its data. Raises LocalClusterError."""
    try:
        cluster, kubelet = (
            _document(config_maps[name][key]) for name, key in ((CLUSTER, "ClusterConfiguration"), (KUBELET, "kubelet"))
        )
        network = cluster.get("networking") or {}
        return KubeadmConfig(
            pods=_first_ipv4_range(network.get("podSubnet")),
            services=_first_ipv4_range(network.get("serviceSubnet")) or "10.96.0.0/12",
            dns=next((str(address) for address in kubelet.get("clusterDNS") or () if ":" not in str(address)), ""),
            has_proxy=PROXY in config_maps,
            approves=bool(kubelet.get("serverTLSBootstrap")),
        )
    except (KeyError, ValueError, AttributeError, TypeError) as err:
        raise LocalClusterError(f"the cluster's kubeadm settings cannot be read: {err!r}") from err


def check_permissions(api: ClusterApi) -> None:
    """Raise LocalClusterError if the node that uses ``api`` may not read what knarr's proxy needs."""
    for name in PROXY_RESOURCES:
        resource, _, group = name.partition(".")
        spec = {"resourceAttributes": {"verb": "watch", "group": group, "resource": resource}}
        review = {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec}
        if not api.call("POST", REVIEWS, review)["status"].get("allowed"):
            raise LocalClusterError(
                f"the cluster has no kube-proxy, and knarr's proxy may not read its {resource}: run this on the "
                "control plane, and join again\n  " + "\n  ".join(GRANT)
            )


def settings_of(local: Settings, server: str, published: KubeadmConfig) -> Settings:
    """The settings of a host that joins the cluster at the URL ``server``."""
    return replace(
        local,
        network=free_network(),
        joined=server,
        pods=published.pods,
        services=published.services,
        dns=published.dns,
        proxy=not published.has_proxy,
    )


def serving_certificate(settings: Settings, key: ec.EllipticCurvePrivateKey, published: KubeadmConfig) -> bytes:
    """The kubelet's serving certificate, self-signed as with kubeadm.

    If an administrator approves the certificates of kubelets, it is backdated so that the kubelet renews it at once.
    """
    return _self_signed(settings, key, published.approves)


def certify_address(cluster: LocalCluster) -> None:
    """Replace the kubelet's certificate if it lacks the host's address. Raises OSError."""
    tls = cluster.layout.tls(SERVING)
    old = x509.load_pem_x509_certificate(tls.cert.read_bytes())
    if nodecertificates.is_valid_for(old, cluster.settings.node_ip):
        return
    approves = old.issuer != old.subject or old.not_valid_before_utc < datetime.now(UTC) - 8 * YEAR
    key = nodecertificates.generate_key()
    served = _self_signed(cluster.settings, key, approves)
    trusted = tls.ca.read_bytes() if tls.ca.exists() else b""
    write_private(tls.ca, trusted + served)  # commands on this host verify the kubelet's certificate
    write_private(tls.key, nodecertificates.to_pem(key))
    write_private(tls.cert, served)


def _self_signed(settings: Settings, key: ec.EllipticCurvePrivateKey, approves: bool) -> bytes:
    now = datetime.now(UTC)
    begin, end = (now - 9 * YEAR, now + YEAR) if approves else (now, now + 10 * YEAR)
    hosts = (settings.node_name, settings.node_ip, "localhost", "127.0.0.1")
    return nodecertificates.self_signed(nodecertificates.PREFIX + settings.node_name, key, hosts, begin, end)


def next_steps(published: KubeadmConfig) -> Iterator[str]:
    """The steps that the administrator of the cluster may have to do next."""
    if published.approves:
        yield (
            "the kubelet waits for its certificate: 'kubectl get csr' on the control plane shows the request, and "
            "'kubectl certificate approve' approves it"
        )


def _document(text: str) -> dict[str, Any]:
    [document] = yaml_documents(text)
    if not isinstance(document, dict):
        raise ValueError(f"{text[:40]!r} is not a configuration")
    return document


def _first_ipv4_range(ranges: str | None) -> str:
    """The IPv4 range in a comma-separated list. Raises ValueError if it is invalid."""
    own = next((cidr.strip() for cidr in str(ranges or "").split(",") if cidr.strip() and ":" not in cidr), "")
    return str(ip_network(own)) if own else ""
