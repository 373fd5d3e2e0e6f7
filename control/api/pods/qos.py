"""A pod's quality of service class: Guaranteed, Burstable or BestEffort. Source: kubernetes.io, Pod QoS classes."""

from fractions import Fraction

from knarr.control.api.formats.quantity import resource_value
from knarr.protos.k8s.core_v1_pb2 import Pod, ResourceRequirements

RESOURCES = ("cpu", "memory")


def qos_class(pod: Pod) -> str:
    """Return a pod's QoS class. Pod-level resources, if set, take precedence over the containers' resources."""
    spec = pod.spec
    containers = (*spec.initContainers, *spec.containers)
    is_pod_level = spec.resources.requests or spec.resources.limits
    requirements = [spec.resources] if is_pod_level else [container.resources for container in containers]
    if not any(map(_amounts, requirements)):
        return "BestEffort"
    return "Guaranteed" if all(map(_is_guaranteed, requirements)) else "Burstable"


def assigned_qos_class(pod: Pod) -> str:
    """Return the QoS class that the pod was assigned at creation.

    The class is read from the pod's status if possible, because an earlier release may have computed it differently.
    """
    return pod.status.qosClass or qos_class(pod)


def _amounts(resources: ResourceRequirements) -> list[Fraction]:
    values = [resource_value(amounts, name) for amounts in (resources.requests, resources.limits) for name in RESOURCES]
    return [value for value in values if value]


def _is_guaranteed(resources: ResourceRequirements) -> bool:
    return all(
        resource_value(resources.limits, name) > 0
        and (
            name not in resources.requests
            or resource_value(resources.requests, name) == resource_value(resources.limits, name)
        )
        for name in RESOURCES
    )
