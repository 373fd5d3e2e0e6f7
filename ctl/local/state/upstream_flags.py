"""The command lines of kube-apiserver, kube-controller-manager and kube-scheduler.

Each has three layers of flags: defaults that the user may replace, the user's own, and fixed ones on which the other
components depend. Source: kubeadm's reference, "Implementation details".

This module is pure (it does no I/O).
"""

import math
import shlex
from collections.abc import Mapping
from ipaddress import ip_address
from pathlib import Path

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import FRONT_PROXY, FRONT_PROXY_CA
from knarr.ctl.local.state.settings import store_of

Flags = Mapping[str, object]

ADDITIVE = ("enable-admission-plugins", "controllers", "feature-gates", "runtime-config", "service-account-key-file")
"""The Kubernetes flags that may be repeated, so that the user's value is added to knarr's default."""
REPLACEMENTS = {
    "secure-port": "--port-offset",
    "etcd-servers": "--store-endpoints",
    "etcd-prefix": "--store-prefix",
    "advertise-address": "--node-ip",
    "service-cluster-ip-range": "--service-cidr",
}
"""Maps Kubernetes flags that users may not override to the ``ctl up`` flags to use instead."""


def apiserver(cluster: LocalCluster, audit_policy: Path) -> list[str]:
    """The command line of kube-apiserver. Raises LocalClusterError."""
    layout = cluster.layout
    settings = cluster.settings
    kubelet = layout.tls("apiserver-client")
    front_proxy = layout.tls(FRONT_PROXY)
    urls, store = store_of(layout, settings)
    fixed = {
        **_serving(cluster, "apiserver"),
        "bind-address": "0.0.0.0",  # it takes one address, and clients use both loopback and that of the node
        "advertise-address": settings.ip_for_pods,
        "etcd-servers": ",".join(urls),
        "etcd-prefix": f"{settings.store_prefix}/registry",
        **({"etcd-cafile": store.ca, "etcd-certfile": store.cert, "etcd-keyfile": store.key} if store else {}),
        "service-cluster-ip-range": settings.service_cidr,
        "proxy-client-cert-file": front_proxy.cert,
        "proxy-client-key-file": front_proxy.key,
        "enable-aggregator-routing": "false",  # it cannot resolve the ExternalName Service of the metrics API
    }
    defaults: dict[str, object] = {
        "allow-privileged": "true",
        "authorization-mode": "Node,RBAC",
        "enable-admission-plugins": "NodeRestriction",
        "enable-bootstrap-token-auth": "true",
        "kubelet-client-certificate": kubelet.cert,
        "kubelet-client-key": kubelet.key,
        "kubelet-certificate-authority": kubelet.ca,
        "kubelet-preferred-address-types": "InternalIP,ExternalIP,Hostname",
        "requestheader-client-ca-file": layout.pki / f"{FRONT_PROXY_CA}.crt",
        "requestheader-allowed-names": FRONT_PROXY,
        "requestheader-username-headers": "X-Remote-User",
        "requestheader-group-headers": "X-Remote-Group",
        "requestheader-extra-headers-prefix": "X-Remote-Extra-",
        "service-account-issuer": "https://kubernetes.default.svc.cluster.local",
        "service-account-key-file": layout.signing_key,
        "service-account-signing-key-file": layout.signing_key,
        "shutdown-send-retry-after": "true",  # otherwise an open watch delays its exit by a minute
    }
    if "authorization-config" in _names(settings.apiserver_args):  # the two exclude each other
        del defaults["authorization-mode"]
    if ip_address(settings.ip_for_pods).is_loopback:  # not a valid address for an endpoint
        defaults["endpoint-reconciler-type"] = "none"
    if not settings.watch_cache:
        defaults["watch-cache"] = "false"
    if settings.runtime_config:
        defaults["runtime-config"] = settings.runtime_config
    if settings.encrypt is not None:
        fixed["encryption-provider-config"] = layout.encryption
    if settings.audit:
        defaults["audit-log-path"] = layout.log("audit")
        defaults["audit-policy-file"] = audit_policy
        defaults["audit-log-maxsize"] = math.ceil(settings.log_bytes_max / (1 << 20))
        # With 0, kube-apiserver would keep all rotated files.
        defaults["audit-log-maxbackup"] = max(settings.log_files - 1, 1)
    return _command(cluster, "kube-apiserver", fixed, defaults, settings.apiserver_args)


def controller_manager(cluster: LocalCluster) -> list[str]:
    """The command line of kube-controller-manager. Raises LocalClusterError."""
    layout = cluster.layout
    settings = cluster.settings
    fixed = {**_serving(cluster, "controllers"), "allocate-node-cidrs": "false"}  # the add-ons allocate them
    defaults = {
        **_client(cluster, "controllers"),
        "controllers": "*,bootstrapsigner,tokencleaner",
        "use-service-account-credentials": "true",
        "service-account-private-key-file": layout.signing_key,
        "root-ca-file": layout.pki / "ca.crt",
        "cluster-signing-cert-file": layout.pki / "ca.crt",
        "cluster-signing-key-file": layout.pki / "ca.key",
        "node-monitor-grace-period": f"{settings.node_grace_s:g}s",
        "kube-api-qps": 100,  # the default of 20 delays the start of the controllers by several seconds
        "kube-api-burst": 200,
        "flex-volume-plugin-dir": layout.run / "flex-volumes",  # it would create one in /usr/libexec
    }
    return _command(cluster, "kube-controller-manager", fixed, defaults, settings.controller_manager_args)


def scheduler(cluster: LocalCluster) -> list[str]:
    """The command line of kube-scheduler. Raises LocalClusterError."""
    fixed = _serving(cluster, "scheduler")
    defaults = _client(cluster, "scheduler")
    return _command(cluster, "kube-scheduler", fixed, defaults, cluster.settings.scheduler_args)


def _serving(cluster: LocalCluster, component: str) -> Flags:
    tls = cluster.layout.tls(component)
    return {
        "secure-port": cluster.settings.port(component),
        "tls-cert-file": tls.cert,
        "tls-private-key-file": tls.key,
        "client-ca-file": tls.ca,
    }


def _client(cluster: LocalCluster, component: str) -> Flags:
    kubeconfig = cluster.layout.kubeconfig_of(component)
    return {
        "bind-address": "127.0.0.1",
        "kubeconfig": kubeconfig,
        "authentication-kubeconfig": kubeconfig,
        "authentication-skip-lookup": "true",  # the flags name the CA, and the ConfigMap with it may not exist yet
        "authorization-kubeconfig": kubeconfig,
        "leader-elect": "false",  # there is only one, which would wait for its predecessor's lease after a restart
    }


def _command(cluster: LocalCluster, program: str, fixed: Flags, defaults: Flags, extra: str) -> list[str]:
    names = _names(extra)
    changes = set(shlex.split(extra)) - {f"--{name}={value}" for name, value in fixed.items()}
    for name in sorted(_names(shlex.join(changes)) & fixed.keys()):
        remedy = f"use {REPLACEMENTS[name]} instead" if name in REPLACEMENTS else "omit it"
        raise LocalClusterError(f"--{program}-arg cannot set {name}, because other components depend on it: {remedy}")
    flags = {name: value for name, value in defaults.items() if name in ADDITIVE or name not in names} | {**fixed}
    if cluster.settings.feature_gates:
        flags["feature-gates"] = cluster.settings.feature_gates
    path = Path(cluster.settings.kubernetes_dir, program)
    return [str(path), *(f"--{name}={value}" for name, value in flags.items()), *shlex.split(extra)]


def _names(extra: str) -> set[str]:
    return {word.partition("=")[0].removeprefix("--") for word in shlex.split(extra)}
