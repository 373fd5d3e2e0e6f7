"""A case: a pod, the objects that it needs, and what happens to it next."""

from dataclasses import dataclass, field

IMAGE = "localhost/twin:1"
SECOND_IMAGE = "localhost/twin:2"
NAMED_USER_IMAGE = "localhost/twin:app"
NUMBERED_USER_IMAGE = "localhost/twin:1001"
ABSENT_IMAGE = "localhost/twin:absent"
SIDE, HOST = "@side@", "@host@"
"""Placeholders in a case, for the kubelet's short name and for a directory of the host that only this pod uses."""


@dataclass
class Step:
    """Something that happens to a pod once both kubelets agree about it."""

    name: str
    create: list[dict] = field(default_factory=list)
    replace: list[dict] = field(default_factory=list)
    delete: list[dict] = field(default_factory=list)
    patch: dict | None = None
    """A strategic merge patch for the pod, applied after the changes of the objects."""
    subresource: str = ""
    deletes_pod: bool = False


@dataclass
class Case:
    """``pod`` has no name and no node. ``objects`` are created first; those with ``SIDE`` in them, for each kubelet."""

    name: str
    pod: dict
    objects: list[dict] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
