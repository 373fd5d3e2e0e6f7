"""Volumes: directories below the state directory that outlive containers.

``NAME/_data`` is what containers see, and ``NAME/volume.json`` has the labels. Volumes that are older than that file,
or were made by hand, lack it.
"""

import json
import os
import re
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from ctl.container.errors import DaemonError
from ctl.container.spec import Spec
from ctl.trees import remove_tree

DATA, ABOUT = "_data", "volume.json"
ANONYMOUS = "com.docker.volume.anonymous"
"""Docker's label of anonymous volumes, whose names are random."""
NAMELESS_CHARACTERS = 64
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")  # docker wants two characters; here one is enough


@dataclass(frozen=True)
class Volume:
    """A volume. ``created_at`` in seconds."""

    name: str
    place: Path
    created_at: float = 0.0
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_anonymous(self) -> bool:
        """Whether its name is random, since nobody gave it one."""
        return ANONYMOUS in self.labels or is_nameless(self.name)

    @property
    def document(self) -> dict[str, Any]:
        """docker's document for a volume."""
        return {
            "CreatedAt": datetime.fromtimestamp(int(self.created_at)).astimezone().isoformat().replace("+00:00", "Z"),
            "Driver": "local",
            "Labels": dict(self.labels) or None,
            "Mountpoint": str(self.place / DATA),
            "Name": self.name,
            "Options": None,
            "Scope": "local",
        }

    @property
    def row(self) -> dict[str, Any]:
        """Its line in a list."""
        unknown = dict.fromkeys(("Availability", "Group", "Links", "Size", "Status"), "N/A")
        labels = ",".join(f"{key}={value}" for key, value in sorted(self.labels.items()))
        return {**unknown, **self.document, "Labels": labels}


def is_nameless(name: str) -> bool:
    """Whether a volume's name looks random."""
    return len(name) == NAMELESS_CHARACTERS and set(name) <= set("0123456789abcdef")


def check_volume_name(name: str) -> str:
    """A volume's name, unchanged. Raises DaemonError when it is invalid."""
    if not _NAME.fullmatch(name):
        raise DaemonError(
            f'create {name}: "{name}" includes invalid characters for a local volume name, only '
            f'"[a-zA-Z0-9][a-zA-Z0-9_.-]" are allowed. If you intended to pass a host directory, use absolute path'
        )
    return name


class Volumes:
    """All volumes below ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def all(self) -> list[Volume]:
        """All volumes, by name."""
        try:
            names = sorted(os.listdir(self._folder))  # noqa: PTH208 - names are all it takes
        except FileNotFoundError:
            return []
        return [self._read(name) for name in names if (self._folder / name / DATA).is_dir()]

    def get(self, name: str) -> Volume:
        """The volume ``name``. Raises DaemonError when there is none."""
        if not _NAME.fullmatch(name) or not (self._folder / name / DATA).is_dir():
            raise DaemonError(f"get {name}: no such volume")
        return self._read(name)

    def create(self, name: str = "", labels: Mapping[str, str] | None = None) -> Volume:
        """The volume ``name``, which is made if it is missing. Without a name, a new anonymous volume. Raises
        DaemonError."""
        labels = dict(labels or {})
        if not name:
            name, labels = secrets.token_hex(NAMELESS_CHARACTERS // 2), {**labels, ANONYMOUS: ""}
        place = self._folder / check_volume_name(name)
        if not (place / DATA).is_dir():
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            place.mkdir(mode=0o701, exist_ok=True)
            if labels:
                (place / ABOUT).write_text(json.dumps({"labels": labels}))
            (place / DATA).mkdir()
        return self._read(name)

    def remove(self, name: str) -> None:
        """Remove a volume and all in it, if it exists."""
        if _NAME.fullmatch(name):
            remove_tree(self._folder / name)

    def _read(self, name: str) -> Volume:
        place = self._folder / name
        try:
            about = json.loads((place / ABOUT).read_text())
        except (OSError, ValueError):
            about = {}
        labels = about.get("labels", {ANONYMOUS: ""} if is_nameless(name) else {})
        return Volume(name, place, place.stat().st_mtime, labels)


def users_of(name: str, specs: Iterable[Spec]) -> list[str]:
    """Pure: the ids of containers that have a volume mounted, whether they run or not."""
    return [spec.id for spec in specs if any(mount.kind == "volume" and mount.name == name for mount in spec.mounts)]


def matching(volumes: Iterable[Volume], filters: Mapping[str, Sequence[str]], used: Collection[str]) -> list[Volume]:
    """Pure: the volumes that meet every filter: all labels have to match, and of each other key one value. Raises
    DaemonError."""

    def is_meant(volume: Volume) -> bool:
        tests = {
            "name": lambda value: value in volume.name,
            "driver": lambda value: value == "local",
            "dangling": lambda value: _truth("dangling", value) == (volume.name not in used),
        }
        return _has_labels(volume, filters) and all(
            any(test(value) for value in filters[key]) for key, test in tests.items() if key in filters
        )

    return [volume for volume in volumes if is_meant(volume)]


def _has_labels(volume: Volume, filters: Mapping[str, Sequence[str]]) -> bool:
    known = {f"{name}={value}" for name, value in volume.labels.items()} | set(volume.labels)
    return known.issuperset(filters.get("label", ())) and known.isdisjoint(filters.get("label!", ()))


def _truth(key: str, value: str) -> bool:
    if value.lower() not in ("true", "false", "1", "0"):
        raise DaemonError(f"invalid filter '{key}={value}': true or false is expected")
    return value.lower() in ("true", "1")
