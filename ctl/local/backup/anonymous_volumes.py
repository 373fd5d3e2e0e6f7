"""Finds Docker's anonymous volumes, so that a restore can warn that they are no longer attached.

Backups do not include containers. A restored volume is not attached to a new container of the same name either, because
that may be an unrelated container.
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress

from google.protobuf.message import DecodeError

from knarr.cri_runtime.pod.extensions import CONTAINER
from knarr.cri_runtime.pod.records import decode_sandbox
from knarr.ctl.local.state.layout import Layout

LABEL = "com.docker.volume.anonymous"
_UNREADABLE = (OSError, ValueError, KeyError, TypeError, AttributeError, DecodeError)


def find_names(layout: Layout) -> list[str]:
    """Return the names of the anonymous Docker volumes. The volumes of ``ctl dev`` are named, and so excluded."""
    names = []
    for directory in sorted(layout.volumes.glob("*")):
        is_anonymous = bool(re.fullmatch(r"[0-9a-f]{64}", directory.name))
        with suppress(*_UNREADABLE):
            is_anonymous = LABEL in json.loads((directory / "volume.json").read_bytes())["labels"]
        if is_anonymous:
            names.append(directory.name)
    return names


def find_uses(layout: Layout) -> dict[str, str]:
    """Map each anonymous volume to a description such as "/data in the container db", using the runtime's files."""
    uses = {}
    names = find_names(layout)
    for record in sorted(layout.runtime_root.glob("records/sandboxes/*.json")):
        with suppress(*_UNREADABLE):  # it is a pod, or is damaged
            container = json.loads(decode_sandbox(record.read_bytes()).message.annotations[CONTAINER])
            with suppress(FileNotFoundError):  # it exists once the container has been renamed or updated
                container = json.loads((layout.containers / container["id"] / "settings.json").read_bytes())
            for mount in container["mounts"]:
                if mount.get("name") in names:
                    uses[mount["name"]] = f"{mount['target']} in the container {container['name']}"
    return uses


def format_warning(names: list[str], uses: Mapping[str, str]) -> str:
    """Return the warning that the restored anonymous volumes ``names`` are not attached to any container."""
    lines = []
    for name in names:
        use = f" (was {uses[name]})" if name in uses else ""
        lines.append(f"  {name}{use}")
    return "\n".join(
        (
            "a backup has no containers, so these anonymous volumes are no longer attached, and new containers start "
            "with empty ones:",
            *lines,
            "To use one, mount it by name ('-v NAME:PATH', or an external volume in Compose). Until then, "
            "'ctl container volume prune' deletes it.",
        )
    )
