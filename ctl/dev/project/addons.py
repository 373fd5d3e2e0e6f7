"""Describes the APIs that a cluster may lack, because they belong to add-ons or were removed from Kubernetes.

An object of a missing kind is skipped only if the kind is listed here as optional. Optional kinds add metrics,
certificates, routes, scaling or the content of a Secret. Any other kind may restrict access or hold data, so the
application must not run without it. This module is pure (it does no I/O).
"""

from knarr.control.api.groups.addons import GATEWAY_API, INSTALL_URL

_OPTIONAL_KINDS = {
    GATEWAY_API: ("GatewayClass", "Gateway", "HTTPRoute", "GRPCRoute", "ReferenceGrant"),
    "monitoring.coreos.com": ("ServiceMonitor", "PodMonitor", "Probe", "PrometheusRule", "AlertmanagerConfig"),
    "cert-manager.io": ("Issuer", "ClusterIssuer", "Certificate"),
    "networking.istio.io": ("VirtualService", "DestinationRule", "Gateway", "ServiceEntry"),
    "traefik.io": ("IngressRoute",),
    "keda.sh": ("ScaledObject", "TriggerAuthentication"),
    "external-secrets.io": ("ExternalSecret", "SecretStore", "ClusterSecretStore"),
    "bitnami.com": ("SealedSecret",),
    "autoscaling.k8s.io": ("VerticalPodAutoscaler",),
    "networking.gke.io": ("ManagedCertificate",),
    "route.openshift.io": ("Route",),
}
_APPLY = "ctl apply --server-side -f https://github.com/{repository}/releases/latest/download/{file}"
# Without "ctl env", other programs would use the user's current context instead of knarr's cluster.
_HELM = 'eval "$(ctl env)" && helm install {name} {name} --repo {url} -n {name} --create-namespace'
_ISTIO = 'eval "$(ctl env)" && istioctl install'
INSTALL_COMMANDS = {
    GATEWAY_API: f"ctl apply --server-side -f {INSTALL_URL}",
    "monitoring.coreos.com": _APPLY.format(repository="prometheus-operator/prometheus-operator", file="bundle.yaml"),
    "cert-manager.io": _APPLY.format(repository="cert-manager/cert-manager", file="cert-manager.yaml"),
    "networking.istio.io": _ISTIO,
    "security.istio.io": _ISTIO,
    "traefik.io": _HELM.format(name="traefik", url="https://traefik.github.io/charts"),
    "keda.sh": _HELM.format(name="keda", url="https://kedacore.github.io/charts"),
    "external-secrets.io": _HELM.format(name="external-secrets", url="https://charts.external-secrets.io"),
    "bitnami.com": _APPLY.format(repository="bitnami-labs/sealed-secrets", file="controller.yaml"),
}
"""The command that installs the CRDs of each well-known API group."""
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
    return kind in _OPTIONAL_KINDS.get(group, ())


def describe_migration(kind: str) -> str:
    """Return a hint for migrating a built-in kind from a removed API version, or an empty string."""
    if kind not in _MIGRATIONS:
        return ""
    return f"The current version of {kind} also needs {_MIGRATIONS[kind]}."
