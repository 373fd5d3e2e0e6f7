"""Pod Security admission: the labels of a namespace define which pods it admits.

``pod-security.kubernetes.io/enforce`` rejects pods. ``warn`` only warns, and also applies to workload templates.
Source: Kubernetes' page "Pod Security Admission".
"""

from itertools import islice
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.admission.podsecurity import Standard, standard_of, validate_labels, violations
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.errors import forbidden, invalid
from knarr.control.api.kinds import by_name
from knarr.control.api.pods.apparmor import APPARMOR_CONTAINER
from knarr.control.apiserver.admission.admission import NAMESPACES
from knarr.control.apiserver.admission.warnings import add
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of, prefix_of
from knarr.protos.k8s.core_v1_pb2 import Pod, PodSpec, PodTemplateSpec

PODS = by_name("pods")
PODS_MAX = 100
"""The maximum number of existing pods to check when a namespace's Pod Security level changes.

Checking more would delay other requests.
"""


def check_security(request: Request, feed: Feed) -> None:
    """Reject or warn about a pod that violates its namespace's Pod Security level.

    Raises Forbidden for such a pod, and Invalid for a Namespace with invalid Pod Security labels.
    """
    if request.kind is NAMESPACES:
        return _check_namespace(request, feed)
    if not request.namespace or request.obj is None or request.subresource not in ("", "ephemeralcontainers"):
        return
    namespace = feed.cache(NAMESPACES).get(key_of(NAMESPACES, "", request.namespace))
    labels: Any = namespace.metadata.labels if namespace is not None else {}
    enforced = standard_of(labels, "enforce")
    warned = standard_of(labels, "warn")
    if enforced.level == warned.level == "privileged" or (pod := _pod_of(request.obj, request.kind.native)) is None:
        return
    if request.old is not None and _checked_fields(_pod_of(request.old, request.kind.native)) == _checked_fields(pod):
        return
    if request.kind is PODS and (violated := _violations(pod, enforced)):
        raise forbidden(request.kind, request.name, f'violates PodSecurity "{enforced}": {", ".join(violated)}')
    if violated := _violations(pod, warned):
        add(f'would violate PodSecurity "{warned}": {", ".join(violated)}')


def _check_namespace(request: Request, feed: Feed) -> None:
    """Validate a namespace's Pod Security levels, and warn about existing pods that violate a new level.

    Such pods keep running.
    """
    field_errors = FieldErrors()
    new, old = (dict(obj.metadata.labels if obj is not None else ()) for obj in (request.obj, request.old))
    validate_labels(new, old, field_errors)
    if field_errors.causes:
        raise invalid(NAMESPACES, request.name, field_errors.causes)
    if (enforced := standard_of(new, "enforce")) == standard_of(old, "enforce"):
        return
    pods = [item.obj for item in islice(feed.cache(PODS).items(prefix_of(PODS, request.name)), PODS_MAX + 1)]
    if len(pods) > PODS_MAX:
        add(f"new PodSecurity enforce level only checked against the first {PODS_MAX} existing pods")
    offenders: dict[str, list[str]] = {}
    for pod in pods[:PODS_MAX]:
        if violated := _violations(pod, enforced):
            offenders.setdefault(", ".join(text.partition(" (")[0] for text in violated), []).append(pod.metadata.name)
    for reason, (first, *others) in offenders.items():
        add(f'existing pods in namespace "{request.name}" violate the new PodSecurity enforce level "{enforced}"')
        add(
            f"{first} (and {len(others)} other pod{'s' if len(others) > 1 else ''}): {reason}"
            if others
            else f"{first}: {reason}"
        )


def _violations(pod: Pod | PodTemplateSpec, standard: Standard) -> list[str]:
    check_budget(items=10)
    return violations(pod.spec, standard, pod.metadata.annotations)


def _checked_fields(pod: Pod | PodTemplateSpec) -> tuple[PodSpec, dict[str, str]]:
    """Return the parts of a pod that the Pod Security Standards check."""
    return pod.spec, {
        key: value for key, value in pod.metadata.annotations.items() if key.startswith(APPARMOR_CONTAINER)
    }


def _pod_of(obj: Any, kind: str) -> Any:
    """Return the object itself for a Pod, the pod template for a workload, and None for other kinds."""
    if kind == "Pod":
        return obj
    if kind == "CronJob":
        return obj.spec.jobTemplate.spec.template
    if kind == "PodTemplate":
        return obj.template
    fields = getattr(obj, "spec", None) if kind else None
    return fields.template if fields is not None and "template" in fields.DESCRIPTOR.fields_by_name else None
