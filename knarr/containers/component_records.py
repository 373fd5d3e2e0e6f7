"""The file in which ``ctl up`` describes the components of a host to its kubelets, which show them as pods."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.storage.stored_records import from_stored

NAMESPACE = "kube-system"
IMAGE_PREFIX = "components.knarr.internal/"
"""A pod in that namespace whose image is this prefix and the name of a component stands for that component."""


@dataclass(frozen=True)
class ComponentRecord:
    """A process of the host. With ``mirror``, the kubelet of the node ``node`` creates a mirror pod of that name."""

    name: str
    command: Sequence[str]
    address: str
    pid_file: str
    log: str
    mirror: str = ""
    node: str = ""


def render_records(records: Iterable[ComponentRecord]) -> str:
    """The text of the file. Pure."""
    return json.dumps([asdict(record) for record in records], indent=2) + "\n"


def read_records(path: Path) -> list[ComponentRecord]:
    """Raises OSError, ValueError."""
    return [from_stored(ComponentRecord, fields) for fields in json.loads(path.read_text())]
