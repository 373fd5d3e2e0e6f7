"""Describes the APIs that a cluster may lack, because they belong to add-ons or were removed from Kubernetes.

An object of a missing kind is skipped only if the kind is listed here as optional. Optional kinds add metrics,
certificates, routes, scaling or the content of a Secret. Any other kind may restrict access or hold data, so the
application must not run without it. This module is pure (it does no I/O).
"""

from collections.abc import Collection
from typing import NamedTuple

from knarr.control.api.groups.addons import GATEWAY_API, INSTALL_URL


class Addon(NamedTuple):
    """A cluster add-on, with its install command (if known) and the kinds that applications can run without."""

    command: str
    optional_kinds: Collection[str]


def _apply_release(repository: str, file: str) -> str:
    url = f"https://github.com/{repository}/releases/latest/download/{file}"
    return f"ctl apply --server-side -f {url}"


def _in_cluster(command: str) -> str:
    """Prefix a shell command so that it targets knarr's cluster instead of the user's current context."""
    return f'eval "$(ctl env)" && {command}'


def _install_chart(name: str, repository: str) -> str:
    flags = f"--repo {repository} -n {name} --create-namespace"
    return _in_cluster(f"helm install {name} {name} {flags}")


_ADDONS = {
    GATEWAY_API: Addon(
        f"ctl apply --server-side -f {INSTALL_URL}",
        ("GatewayClass", "Gateway", "HTTPRoute", "GRPCRoute", "ReferenceGrant"),
    ),
    "monitoring.coreos.com": Addon(
        _apply_release("prometheus-operator/prometheus-operator", "bundle.yaml"),
        ("ServiceMonitor", "PodMonitor", "Probe", "PrometheusRule", "AlertmanagerConfig"),
    ),
    "cert-manager.io": Addon(
        _apply_release("cert-manager/cert-manager", "cert-manager.yaml"),
        ("Issuer", "ClusterIssuer", "Certificate"),
    ),
    "networking.istio.io": Addon(
        _in_cluster("istioctl install"),
        ("VirtualService", "DestinationRule", "Gateway", "ServiceEntry"),
    ),
    "security.istio.io": Addon(_in_cluster("istioctl install"), ()),
    "traefik.io": Addon(_install_chart("traefik", "https://traefik.github.io/charts"), ("IngressRoute",)),
    "keda.sh": Addon(
        _install_chart("keda", "https://kedacore.github.io/charts"),
        ("ScaledObject", "TriggerAuthentication"),
    ),
    "external-secrets.io": Addon(
        _install_chart("external-secrets", "https://charts.external-secrets.io"),
        ("ExternalSecret", "SecretStore", "ClusterSecretStore"),
    ),
    "bitnami.com": Addon(_apply_release("bitnami-labs/sealed-secrets", "controller.yaml"), ("SealedSecret",)),
    "autoscaling.k8s.io": Addon("", ("VerticalPodAutoscaler",)),
    "networking.gke.io": Addon("", ("ManagedCertificate",)),
    "route.openshift.io": Addon("", ("Route",)),
}
_UNKNOWN = Addon("", ())
_SELECTOR = "spec.selector.matchLabels, with the labels of its pod template"
_WEBHOOK = "sideEffects and admissionReviewVersions in each webhook"
_MIGRATIONS = {
    "Deployment": _SELECTOR,
    "DaemonSet": _SELECTOR,
    "ReplicaSet": _SELECTOR,
    "StatefulSet": _SELECTOR,
    "Ingress": (
        "a pathType for each path, service.name and service.port.number in place of serviceName "
        "and servicePort, and spec.defaultBackend in place of spec.backend"
    ),
    "HorizontalPodAutoscaler": "target.type and target.averageUtilization in place of targetAverageUtilization",
    "CustomResourceDefinition": "a schema in each item of spec.versions",
    "MutatingWebhookConfiguration": _WEBHOOK,
    "ValidatingWebhookConfiguration": _WEBHOOK,
}


def is_optional(group: str, kind: str) -> bool:
    """Return whether objects of this kind can safely be left out of a deployment."""
    return kind in _ADDONS.get(group, _UNKNOWN).optional_kinds


def install_command(group: str) -> str:
    """Return the command that installs an API group's CRDs, or an empty string if none is known."""
    return _ADDONS.get(group, _UNKNOWN).command


def describe_migration(kind: str) -> str:
    """Return a hint for migrating a built-in kind from a removed API version, or an empty string."""
    if kind not in _MIGRATIONS:
        return ""
    return f"The current version of {kind} also needs {_MIGRATIONS[kind]}."
