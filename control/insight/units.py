"""Finds amounts of memory and storage that are too small for any program, because their unit is mistyped.

Docker's ``128m`` is 128 MiB, but in Kubernetes the suffix means a thousandth, as it does for CPUs.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Mapping

from knarr.control.api.pods import resources
from knarr.control.insight import remedies
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Finding
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

SIZES = ("memory", "ephemeral-storage")
TOO_SMALL_BYTES = 64 << 10
GIBIBYTES_MAX = 32
"""The largest unitless number for which Gi is suggested instead of Mi."""


def mistyped(pod: core.Pod, cluster: ClusterView, part: str) -> Iterator[Finding]:
    """Report memory or storage amounts with a mistyped unit, such as 128m. ``part`` is "limits" or "requests"."""
    holders = [(spec.name, spec.resources) for spec in (*pod.spec.initContainers, *pod.spec.containers)]
    for name, requirements in (*holders, ("", pod.spec.resources)):
        fixes = {key: _corrections(getattr(requirements, key)) for key in ("limits", "requests")}
        fields = {"resources": {key: values for key, values in fixes.items() if values}}
        for resource, correct in fixes[part].items():
            given = getattr(requirements, part)[resource].string
            purpose = f"write {correct}"
            if name:
                step = remedies.patch_container(pod, cluster, name, fields, purpose)
            else:
                step = remedies.patch(pod, cluster, fields, purpose)
            owner = f"container {name}" if name else "the pod"
            size = float(given.removesuffix("m")) / (1000 if given.endswith("m") else 1)
            text = f"the {resource} {part[:-1]} of {owner} is {given}, which means {size:g} bytes"
            yield f"{text} and is probably a typing error for {correct}", [step]


def _corrections(amounts: Mapping[str, Quantity]) -> dict[str, str]:
    """Return the value that was probably intended for each quantity with a mistyped unit."""
    texts = {name: amounts[name].string for name in SIZES if name in amounts}
    corrections = {name: _correct(name, text) for name, text in texts.items()}
    return {name: correct for name, correct in corrections.items() if correct}


def _correct(name: str, text: str) -> str:
    match = re.fullmatch(r"([1-9]\d*)(m?)", text)
    if match is None or resources.amount(name, text) > TOO_SMALL_BYTES:
        return ""
    is_gibibytes = not match[2] and int(match[1]) <= GIBIBYTES_MAX
    return match[1] + ("Gi" if is_gibibytes else "Mi")
