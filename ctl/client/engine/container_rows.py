"""Formats the containers of a list response as the rows of ``docker ps``."""

import re
from datetime import datetime
from typing import Any

from knarr.ctl.lib.printing.docker_format import LabelText
from knarr.ctl.lib.printing.formatting import ago
from knarr.ctl.lib.printing.go_format import quote
from knarr.formats.units import human_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerSummary, Port

COMMAND_CHARACTERS = 20
MOUNT_CHARACTERS = 15


def row_of(container: ContainerSummary, full: bool = False) -> dict[str, Any]:
    """Return a container's ``docker ps`` row, keyed by Docker's template field names."""
    command = container["Command"]
    mounts = container["Mounts"] or []
    sources = [mount.get("Name") or mount["Source"] for mount in mounts]
    if not full:
        command = _shorten(command, COMMAND_CHARACTERS)
        sources = [_shorten(source, MOUNT_CHARACTERS) for source in sources]
    size = human_size(container.get("SizeRw") or 0, 3)
    if container.get("SizeRootFs"):
        size += f" (virtual {human_size(container['SizeRootFs'], 3)})"
    return {
        "ID": container["Id"] if full else container["Id"][:12],
        "Image": container["Image"] if full else _short_image(container["Image"]),
        "Command": quote(command),
        "CreatedAt": f"{datetime.fromtimestamp(container['Created']).astimezone():%Y-%m-%d %H:%M:%S %z %Z}",
        "RunningFor": ago(container["Created"] * 10**9),
        "Ports": ports_text(container["Ports"] or []),
        "State": container["State"],
        "Status": container["Status"],
        "Size": size,
        "Names": name_of(container),
        "Labels": LabelText(container["Labels"]),
        "Mounts": ",".join(sources),
        "LocalVolumes": str(sum(mount["Type"] == "volume" for mount in mounts)),
        "Networks": ",".join(container["NetworkSettings"]["Networks"] or ()),
        "Platform": None,
    }


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 1] + "…"


def _short_image(image: str) -> str:
    """Shorten an image ID to its first digits, or strip the digest and Docker Hub's prefix from an image name."""
    if match := re.fullmatch(r"(?:sha256:)?([0-9a-f]{64})", image):
        return match[1][:12]
    return re.sub(r"^(docker\.io/)?(library/(?!.*/))?|@.*", "", image)


def name_of(container: ContainerSummary) -> str:
    """Return a container's own name, ignoring the aliases that ``--link`` adds."""
    return min(container["Names"], key=lambda name: name.count("/"))[1:]


def ports_text(ports: list[Port]) -> str:
    """Format ports as Docker does, for example ``70-71/tcp, 0.0.0.0:8080->80/tcp``.

    Consecutive ports are merged into a range. Ports that are published under a different number are listed individually
    at the end.
    """
    latest: dict[tuple[str, str], list[int]] = {}  # the range that may still grow, by address and protocol
    finished = []
    remapped = []
    for port in sorted(ports, key=lambda p: (p["PrivatePort"], p.get("IP", ""), p.get("PublicPort", 0), p["Type"])):
        number = port["PrivatePort"]
        key = (port.get("IP", ""), port["Type"])
        if port.get("IP") and port["PublicPort"] != number:
            remapped.append(f"{format_address(port['IP'], port['PublicPort'])}->{number}/{port['Type']}")
            continue
        if key in latest and latest[key][-1] != number - 1:
            finished.append(_format_range(*key, latest[key]))
            latest[key] = []
        latest.setdefault(key, []).append(number)
    return ", ".join([*finished, *(_format_range(*key, numbers) for key, numbers in latest.items()), *remapped])


def _format_range(ip: str, protocol: str, numbers: list[int]) -> str:
    text = f"{numbers[0]}-{numbers[-1]}" if numbers[1:] else str(numbers[0])
    return f"{format_address(ip, text)}->{text}/{protocol}" if ip else f"{text}/{protocol}"


def format_address(ip: str, number: int | str) -> str:
    return f"[{ip}]:{number}" if ":" in ip else f"{ip}:{number}"
