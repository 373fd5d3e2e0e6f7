"""Field specs: the fields in which objects hold labels, images and the names of other objects.

A path is field names separated by slashes. In a list it applies to every element. Source: kustomize's documented
defaults.

This module is pure (it does no I/O).
"""

import copy
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple

from knarr.ctl.lib.kustomize.resource import KustomizeError, Resource, Type
from knarr.ctl.lib.kustomize.scalars import is_null

APPS = "apps"
BATCH = "batch"
RBAC = "rbac.authorization.k8s.io"
ADMISSION = "admissionregistration.k8s.io"
ANY = Type()


class FieldSpec(NamedTuple):
    """A field path, the object type that it applies to, and whether to create the field if it is missing."""

    path: str
    type: Type = ANY
    create: bool = False


Location = tuple[dict[str, Any], str]
"""A field's location, as the dict that contains it and its key."""


def change(resource: Resource, specs: Iterable[FieldSpec], update: Callable[[Any], Any], empty: object = None) -> None:
    """Replace the value of each field in ``specs`` with ``update(value)``. New fields start as ``empty``."""
    for spec, (parent, key) in locate(resource, specs, empty):
        try:
            parent[key] = update(parent[key])
        except KustomizeError as err:
            raise KustomizeError(f"{resource.id}: {spec.path}: {err}") from err


def locate(
    resource: Resource, specs: Iterable[FieldSpec], empty: object = None
) -> Iterator[tuple[FieldSpec, Location]]:
    """Yield the location of each matching field. If a spec allows it, a missing field is created as ``empty``."""
    resource_type = resource.type
    for spec in specs:
        if resource_type.fits(spec.type):
            try:
                for location in _locate(resource.data, _split(spec.path), empty if spec.create else None):
                    yield spec, location
            except KustomizeError as err:
                raise KustomizeError(f"{resource.id}: {spec.path}: {err}") from err


@cache
def _split(path: str) -> list[str]:
    return [part.replace("\\/", "/") for part in re.split(r"(?<!\\)/", path.removeprefix("/"))]


def _locate(node: object, path: Sequence[str], empty: object) -> Iterator[Location]:
    if isinstance(node, list):
        for item in node:
            yield from _locate(item, path, empty)
        return
    if is_null(node):
        return
    if not isinstance(node, dict):
        raise KustomizeError("expected an object or a list along the path")
    name = path[0].removesuffix("[]")
    rest = path[1:]
    if is_null(node.get(name)):
        is_list = name != path[0]
        if is_list and name in node:
            node[name] = []  # in kustomize, looking at a list that is null makes it empty
        if empty is None or is_list:
            return
        node[name] = {} if rest else copy.deepcopy(empty)
    if rest:
        yield from _locate(node[name], rest, empty)
    else:
        yield node, name


# --- labels and annotations ----------------------------------------------------------------------------------------

_TEMPLATES = (
    ("spec/template", Type("", "v1", "ReplicationController")),
    ("spec/template", Type(kind="Deployment")),
    ("spec/template", Type(kind="ReplicaSet")),
    ("spec/template", Type(kind="DaemonSet")),
    ("spec/template", Type(APPS, kind="StatefulSet")),
    ("spec/template", Type(BATCH, kind="Job")),
    ("spec/jobTemplate", Type(BATCH, kind="CronJob")),
    ("spec/jobTemplate/spec/template", Type(BATCH, kind="CronJob")),
)
OWN_LABELS = (FieldSpec("metadata/labels", create=True),)
TEMPLATE_LABELS = tuple(FieldSpec(f"{path}/metadata/labels", kind, True) for path, kind in _TEMPLATES)
CLAIM_LABELS = (FieldSpec("spec/volumeClaimTemplates[]/metadata/labels", Type(APPS, kind="StatefulSet"), True),)
ANNOTATIONS = (
    FieldSpec("metadata/annotations", create=True),
    *(FieldSpec(f"{path}/metadata/annotations", kind, True) for path, kind in _TEMPLATES),
    FieldSpec("spec/template/metadata/annotations", Type(kind="StatefulSet"), True),  # also of other groups
)
_AFFINITY = "spec/template/spec/affinity"
_SPREAD = (
    *(
        f"{_AFFINITY}/{which}/{when}/labelSelector/matchLabels"
        for which in ("podAffinity", "podAntiAffinity")
        for when in (
            "preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm",
            "requiredDuringSchedulingIgnoredDuringExecution",
        )
    ),
    "spec/template/spec/topologySpreadConstraints/labelSelector/matchLabels",
)
SELECTORS = (
    FieldSpec("spec/selector", Type("", "v1", "Service"), True),
    FieldSpec("spec/selector", Type("", "v1", "ReplicationController"), True),
    *(
        FieldSpec("spec/selector/matchLabels", Type(kind=kind), True)
        for kind in ("Deployment", "ReplicaSet", "DaemonSet")
    ),
    FieldSpec("spec/selector/matchLabels", Type(APPS, kind="StatefulSet"), True),
    *(FieldSpec(path, Type(APPS, kind=kind)) for kind in ("Deployment", "StatefulSet") for path in _SPREAD),
    FieldSpec("spec/selector/matchLabels", Type(BATCH, kind="Job")),
    FieldSpec("spec/jobTemplate/spec/selector/matchLabels", Type(BATCH, kind="CronJob")),
    FieldSpec("spec/selector/matchLabels", Type("policy", kind="PodDisruptionBudget")),
    *(
        FieldSpec(f"spec/{path}/matchLabels", Type("networking.k8s.io", kind="NetworkPolicy"))
        for path in ("podSelector", "ingress/from/podSelector", "egress/to/podSelector")
    ),
)

# --- numbers, images, namespaces -----------------------------------------------------------------------------------

NAME = "metadata/name"
NAMES = (FieldSpec(NAME),)
REPLICAS = tuple(
    FieldSpec("spec/replicas", Type(kind=kind), True)
    for kind in ("Deployment", "ReplicationController", "ReplicaSet", "StatefulSet")
)
IMAGES = tuple(
    FieldSpec(f"{spec}/{path}")
    for spec in ("spec", "spec/template/spec")
    for path in ("containers[]/image", "initContainers[]/image", "volumes[]/image/reference")
)
NAMESPACES = (
    FieldSpec(NAME, Type(kind="Namespace"), True),
    FieldSpec("spec/service/namespace", Type("apiregistration.k8s.io", kind="APIService"), True),
    FieldSpec(
        "spec/conversion/webhook/clientConfig/service/namespace",
        Type("apiextensions.k8s.io", kind="CustomResourceDefinition"),
    ),
)

# --- names of other objects ----------------------------------------------------------------------------------------

_PODS = {
    "Pod": "spec",
    "PodTemplate": "template/spec",
    **dict.fromkeys(
        ("Deployment", "ReplicaSet", "DaemonSet", "StatefulSet", "Job", "ReplicationController"), "spec/template/spec"
    ),
    "CronJob": "spec/jobTemplate/spec/template/spec",
}
"""The path of the pod specification in each kind."""
_CONFIGURED = tuple(kind for kind in _PODS if kind != "ReplicationController")
_RUNNING = ("Pod", "StatefulSet", "Deployment", "ReplicationController", "CronJob", "Job", "DaemonSet")


def _in_pods(kinds: Sequence[str], *paths: str) -> list[FieldSpec]:
    return [FieldSpec(f"{_PODS[kind]}/{path}", Type(kind=kind)) for kind in kinds for path in paths]


def _sources(reference: str, variable: str) -> list[str]:
    return [
        f"{containers}/{path}/name"
        for containers in ("containers", "initContainers")
        for path in (f"env/valueFrom/{variable}", f"envFrom/{reference}")
    ]


def _at(kind: str, *paths: str, group: str = "") -> list[FieldSpec]:
    return [FieldSpec(path, Type(group, kind=kind)) for path in paths]


_NGINX = "metadata/annotations/nginx.ingress.kubernetes.io\\/"
_ROLES = [*_at("Role", "rules/resourceNames"), *_at("ClusterRole", "rules/resourceNames")]
_KNATIVE_SERVICE = Type("serving.knative.dev", "v1", "Service")
_BINDINGS = ("RoleBinding", "ClusterRoleBinding")

REFERENCES: tuple[tuple[Type, list[FieldSpec]], ...] = (
    *(
        (Type(kind=kind), _at("HorizontalPodAutoscaler", "spec/scaleTargetRef/name"))
        for kind in ("Deployment", "ReplicationController", "ReplicaSet", "StatefulSet")
    ),
    (
        Type("", "v1", "ConfigMap"),
        [
            *_in_pods(
                _CONFIGURED,
                "volumes/configMap/name",
                *_sources("configMapRef", "configMapKeyRef"),
                "volumes/projected/sources/configMap/name",
            ),
            *_at("Node", "spec/configSource/configMap"),
            *_ROLES,
            *_at("Ingress", f"{_NGINX}fastcgi-params-configmap"),
        ],
    ),
    (
        Type("", "v1", "Secret"),
        [
            *_in_pods(
                _CONFIGURED,
                "volumes/secret/secretName",
                *_sources("secretRef", "secretKeyRef"),
                "imagePullSecrets/name",
                "volumes/projected/sources/secret/name",
            ),
            *_at("Ingress", "spec/tls/secretName", "metadata/annotations/ingress.kubernetes.io\\/auth-secret"),
            *_at("Ingress", f"{_NGINX}auth-secret", f"{_NGINX}auth-tls-secret"),
            *_at("ServiceAccount", "imagePullSecrets/name"),
            *_at("StorageClass", *(f"parameters/{name}" for name in ("secretName", "adminSecretName"))),
            *_at("StorageClass", *(f"parameters/{name}" for name in ("userSecretName", "secretRef"))),
            *_ROLES,
            *_at("PersistentVolume", "spec/azureFile/secretName"),
            FieldSpec("spec/template/spec/containers/env/valueFrom/secretKeyRef/name", _KNATIVE_SERVICE),
        ],
    ),
    (
        Type("", "v1", "Service"),
        [
            *_at("StatefulSet", "spec/serviceName", group=APPS),
            *_at("Ingress", "spec/rules/http/paths/backend/serviceName", "spec/backend/serviceName"),
            *_at("Ingress", "spec/rules/http/paths/backend/service/name", "spec/defaultBackend/service/name"),
            *_at("APIService", "spec/service/name", group="apiregistration.k8s.io"),
            *_at("ValidatingWebhookConfiguration", "webhooks/clientConfig/service"),
            *_at("MutatingWebhookConfiguration", "webhooks/clientConfig/service"),
        ],
    ),
    (Type(RBAC, kind="Role"), _at("RoleBinding", "roleRef/name", group=RBAC)),
    (Type(RBAC, kind="ClusterRole"), [spec for kind in _BINDINGS for spec in _at(kind, "roleRef/name", group=RBAC)]),
    (
        Type("", "v1", "ServiceAccount"),
        [
            *(spec for kind in _BINDINGS for spec in _at(kind, "subjects", group=RBAC)),
            *_in_pods(_RUNNING, "serviceAccountName"),
        ],
    ),
    (Type("", "v1", "PersistentVolumeClaim"), _in_pods(_RUNNING, "volumes/persistentVolumeClaim/claimName")),
    (
        Type("", "v1", "PersistentVolume"),
        [*_at("PersistentVolumeClaim", "spec/volumeName"), *_at("ClusterRole", "rules/resourceNames")],
    ),
    (
        Type("storage.k8s.io", "v1", "StorageClass"),
        [
            *_at("PersistentVolume", "spec/storageClassName"),
            *_at("PersistentVolumeClaim", "spec/storageClassName"),
            *_at("StatefulSet", "spec/volumeClaimTemplates/spec/storageClassName"),
        ],
    ),
    (Type("scheduling.k8s.io", "v1", "PriorityClass"), _in_pods(_RUNNING, "priorityClassName")),
    (Type(ADMISSION, kind="ValidatingAdmissionPolicy"), _at("ValidatingAdmissionPolicyBinding", "spec/policyName")),
)
"""For each type of object, the fields in which other objects refer to it by name."""

# --- variables -----------------------------------------------------------------------------------------------------

VARIABLES = (
    *_in_pods(
        ("Pod", "Deployment", "ReplicaSet", "DaemonSet", "StatefulSet", "Job", "CronJob"),
        *(
            f"{containers}/{path}"
            for containers in ("containers", "initContainers")
            for path in ("args", "command", "env/value", "volumeMounts/mountPath")
        ),
    ),
    *_in_pods(("Pod", "Deployment", "ReplicaSet", "DaemonSet", "Job"), "volumes/nfs/server"),
    *_at("CronJob", "spec/jobTemplate/spec/template/volumes/nfs/server"),  # kustomize's path lacks a "spec"
    *_at("Deployment", "spec/template/metadata/annotations"),
    *_at("StatefulSet", "spec/volumeClaimTemplates/spec/nfs/server"),
    *_at("PersistentVolume", "spec/nfs/server"),
    *_at("Ingress", "spec/rules/host", "spec/tls/hosts", "spec/tls/secretName"),
    *_at("Service", "spec/ports/port", "spec/ports/targetPort"),
    FieldSpec("metadata/labels"),
    FieldSpec("metadata/annotations"),
)
"""The fields in which ``$(NAME)`` is replaced."""
