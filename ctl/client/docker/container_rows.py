"""Formats the containers of a list response as the rows of ``docker ps``."""

from __future__ import annotations

import json
from datetime import datetime
from typing import TYPE_CHECKING, Any

from knarr.ctl.lib.printing.formatting import ago, human_size

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerSummary, Port

COMMAND_CHARACTERS = 20


def row_of(container: ContainerSummary, full: bool = False) -> dict[str, Any]:
    """Pure, except for the clock: the row of a listed container, with docker's field names."""
    command = container["Command"]
    mounts = container["Mounts"] or []
    if not full and len(command) > COMMAND_CHARACTERS:
        command = command[: COMMAND_CHARACTERS - 1] + "…"
    size = human_size(container.get("SizeRw") or 0, 3)
    if container.get("SizeRootFs"):
        size += f" (virtual {human_size(container['SizeRootFs'], 3)})"
    return {
        "ID": container["Id"] if full else container["Id"][:12],
        "Image": container["Image"],
        "Command": json.dumps(command, ensure_ascii=False),
        "CreatedAt": f"{datetime.fromtimestamp(container['Created']).astimezone():%Y-%m-%d %H:%M:%S %z %Z}",
        "RunningFor": ago(container["Created"] * 10**9),
        "Ports": ports_text(container["Ports"] or []),
        "State": container["State"],
        "Status": container["Status"],
        "Size": size,
        "Names": name_of(container),
        "Labels": ",".join(f"{key}={value}" for key, value in sorted((container["Labels"] or {}).items())),
        "Mounts": ",".join(mount.get("Name") or mount["Source"] for mount in mounts if mount["Type"] != "tmpfs"),
        "LocalVolumes": str(sum(mount["Type"] == "volume" for mount in mounts)),
        "Networks": ",".join(container["NetworkSettings"]["Networks"] or ()),
        "Platform": None,
    }


def name_of(container: ContainerSummary) -> str:
    """Pure: the name of a listed container. Its other names are those of links to it."""
    return min(container["Names"], key=lambda name: name.count("/"))[1:]


def ports_text(ports: list[Port]) -> str:
    """Pure: ``0.0.0.0:8080->8080/tcp, 9000/tcp``."""
    ports = sorted(ports, key=lambda p: (not p.get("PublicPort"), p["Type"], p["PrivatePort"], p.get("IP", "")))
    return ", ".join(
        (f"{format_address(p['IP'], p['PublicPort'])}->" if p.get("PublicPort") else "")
        + f"{p['PrivatePort']}/{p['Type']}"
        for p in ports
    )


def format_address(ip: str, number: int | str) -> str:
    return f"[{ip}]:{number}" if ":" in ip else f"{ip}:{number}"
