"""Reads and formats the list of knarr's processes on a host.

``ctl up`` writes the list to a file, and the kubelets show the processes as pods.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.storage.stored_records import from_stored

NAMESPACE = "kube-system"
IMAGE_PREFIX = "components.knarr.internal/"
"""The image name prefix of kube-system pods that represent a knarr process. The component's name follows it."""


@dataclass(frozen=True)
class ComponentRecord:
    """A knarr process on the host.

    If ``mirror`` is set, the kubelet of ``node`` creates a mirror pod with that name.
    """

    name: str
    command: Sequence[str]
    address: str
    pid_file: str
    log: str
    mirror: str = ""
    node: str = ""


def render_records(records: Iterable[ComponentRecord]) -> str:
    """Serialize the records as JSON."""
    return json.dumps([asdict(record) for record in records], indent=2) + "\n"


def read_records(path: Path) -> list[ComponentRecord]:
    """Read the records from a JSON file. Raises OSError or ValueError."""
    return [from_stored(ComponentRecord, fields) for fields in json.loads(path.read_text())]
