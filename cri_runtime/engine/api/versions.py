"""Converts responses to the format of Docker API 1.52 and later. This module is pure (it does no I/O).

The engine builds its responses in the format of API 1.51. API 1.52, which came with Docker 29, removed deprecated
fields and added a few new ones.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from knarr.cri_runtime.engine.model.response_types import JsonObject

DOCKER_29 = (1, 52)
NETWORK_SETTINGS = ("SandboxID", "SandboxKey", "Ports", "Networks")
"""The fields of a container's NetworkSettings that still exist in API 1.52."""
USAGE_FIELDS = {
    "Images": "ImageUsage",
    "Containers": "ContainerUsage",
    "Volumes": "VolumeUsage",
    "BuildCache": "BuildCacheUsage",
}
"""Maps each list in the old response of ``GET /system/df`` to the summary field that replaces it in API 1.52."""


def container(document: Mapping[str, Any]) -> JsonObject:
    """Convert the response of ``docker container inspect`` to the format of API 1.52."""
    config = _without_empty(document["Config"], ("OnBuild",))
    config.pop("MacAddress", None)
    network = {name: document["NetworkSettings"][name] for name in NETWORK_SETTINGS}
    return {**document, "Config": config, "NetworkSettings": network}


def image(document: Mapping[str, Any]) -> JsonObject:
    """Convert the response of ``docker image inspect`` to the format of API 1.52."""
    optional = ("Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "User", "Volumes", "WorkingDir")
    fields = _without_empty(document, ("Parent", "Comment", "DockerVersion", "Author"))
    return {**fields, "Config": _without_empty(document["Config"], optional)}


def event(document: Mapping[str, object]) -> JsonObject:
    """Convert an event to the format of API 1.52."""
    return {name: value for name, value in document.items() if name not in ("status", "id", "from")}


def disk_usage(former: Mapping[str, Any], is_verbose: bool) -> JsonObject:
    """Convert the response of ``GET /system/df`` to the format of API 1.52, where a summary replaces each list.

    If ``is_verbose`` is true, each summary also includes the original list.
    """
    usage: JsonObject = {}
    for kind, name in USAGE_FIELDS.items():
        if (items := former[kind]) is None:
            continue
        measured = [_measure(kind, item) for item in items]
        usage[name] = {
            "ActiveCount": sum(is_active for is_active, _, _ in measured),
            "TotalCount": len(items),
            "Reclaimable": sum(own for is_active, _, own in measured if not is_active),
            "TotalSize": former["LayersSize"] if kind == "Images" else sum(size for _, size, _ in measured),
            **({"Items": items} if is_verbose else {}),
        }
    return usage


def _measure(kind: str, item: Mapping[str, Any]) -> tuple[bool, int, int]:
    """Return whether an object is in use, its size, and the number of bytes that its removal would free."""
    if kind == "Images":
        return item["Containers"] > 0, item["Size"], item["Size"] - item["SharedSize"]
    if kind == "Containers":
        return item["State"] in ("running", "paused", "restarting"), item["SizeRw"], item["SizeRw"]
    if kind == "Volumes":
        size = max(item["UsageData"]["Size"], 0)
        return item["UsageData"]["RefCount"] > 0, size, size
    return item["InUse"], item["Size"], 0 if item["Shared"] else item["Size"]


def _without_empty(document: Mapping[str, object], names: Sequence[str]) -> JsonObject:
    return {name: value for name, value in document.items() if value or name not in names}
