"""Decides what happens to the claims and pods that knarr 0.10 or earlier created for a Compose project.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from knarr.control.api.pods.annotations import KEEP_ADDRESS, KEEP_COMPLETED
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import moved_volume, object_name
from knarr.protos.k8s.core_v1_pb2 import Pod, PodTemplateSpec


class Facts(NamedTuple):
    """What is known about one claim, and about the volume that would get its data."""

    has_volume: bool = True
    """Whether the Compose files define a volume for the claim."""
    claim_has_data: bool = True
    is_reachable: bool = True
    """Whether both the claim and the volume are plain directories in the state directory."""
    volume_has_data: bool = False
    is_copied: bool = False
    """Whether an interrupted move has already put a complete copy of the claim into the volume."""
    is_running: bool = False
    """Whether a running container has mounted the volume."""


class Action(Enum):
    """What to do with one claim. The last three refuse the whole move."""

    COPY = auto()
    NOTHING = auto()
    """The claim is empty, or has been copied."""
    POSTPONE = auto()
    """Other Compose files may define the claim's volume, so a later command may move it."""
    CONFLICT = auto()
    IN_USE = auto()
    UNREACHABLE = auto()


def decide(facts: Facts) -> Action:
    """Decide what to do with a claim. Its data is only ever copied to a volume that is empty and not in use."""
    if facts.is_copied or not facts.claim_has_data:
        return Action.NOTHING
    if not facts.has_volume:
        return Action.POSTPONE
    if not facts.is_reachable:
        return Action.UNREACHABLE
    if facts.volume_has_data:
        return Action.CONFLICT
    return Action.IN_USE if facts.is_running else Action.COPY


class Destination(NamedTuple):
    """The volume that gets a claim's data. ``key`` is its key in the Compose file, or "" for an anonymous volume."""

    name: str
    key: str = ""


def find_destination(project: Project, claim: str, anonymous: Mapping[str, str]) -> Destination | None:
    """Return the volume for a claim, or None if the project defines none.

    ``anonymous`` holds the project's existing anonymous volumes, keyed by the name that their claims would have.
    """
    for key, volume in project.model["volumes"].items():
        if object_name(key) == claim and not volume.get("external"):
            return Destination(volume["name"], key)
    # The path of an anonymous volume may be declared only in an image, so the claim is recognized by its name.
    prefixes = tuple(f"{object_name(name)}-"[:56] for name in project.services | project.inactive)
    if re.search("-[0-9a-f]{6}$", claim) and claim.startswith(prefixes):
        return Destination(anonymous.get(claim) or moved_volume(project.name, claim))
    return None


def is_compose_pod(pod: Pod | PodTemplateSpec) -> bool:
    """Return whether ``ctl dev`` derived a pod from a Compose file, as opposed to the manifests of ``convert``.

    It pinned such a pod to a node by name, unless the pod had a volume on another node.
    """
    terms = pod.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms
    is_pinned = any(term.matchFields for term in terms)
    has_annotation = any(name in pod.metadata.annotations for name in (KEEP_ADDRESS, KEEP_COMPLETED))
    return pod.spec.HasField("enableServiceLinks") and (is_pinned or has_annotation)
