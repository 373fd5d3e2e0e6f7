"""The fields of an image's JSON documents, as schemas for :mod:`knarr.formats.go_json`.

This module is pure (it does no I/O).
"""

from knarr.formats.go_json import Map, Pointer, StringOrList

PLATFORM = dict.fromkeys(("os", "architecture", "variant"), str)
_CONTENT = {"mediaType": str, "artifactType": str, "annotations": Map(str)}
_DESCRIPTOR = {**_CONTENT, "digest": str, "size": int, "urls": [str], "platform": Pointer(PLATFORM)}
DOCUMENT = {
    **_CONTENT,
    **{name: [_DESCRIPTOR] for name in ("layers", "blobs", "manifests")},
    "schemaVersion": int,
    "config": _DESCRIPTOR,
    "subject": Pointer(_DESCRIPTOR),
}
"""A manifest or an index."""

_HEALTH_NUMBERS = ("Interval", "Timeout", "StartPeriod", "StartInterval", "Retries")
_RUN_CONFIG = {
    **dict.fromkeys(("User", "WorkingDir", "StopSignal"), str),
    **dict.fromkeys(("Entrypoint", "Cmd", "Shell"), StringOrList),  # as in dockerd 28; containerd requires lists
    "Env": [str],
    "OnBuild": [str],
    **dict.fromkeys(("ExposedPorts", "Volumes"), Map({})),
    "Labels": Map(str),
    "ArgsEscaped": bool,
    "Healthcheck": Pointer({"Test": [str], **dict.fromkeys(_HEALTH_NUMBERS, int)}),
}
CONFIG = {
    **PLATFORM,
    **dict.fromkeys(("author", "comment", "docker_version"), str),
    "created": Pointer(str),
    "config": Pointer(_RUN_CONFIG),
    "rootfs": {"type": str, "diff_ids": [str]},
    "history": [{"created": Pointer(str), "created_by": str, "comment": str, "empty_layer": bool}],
}
DOCKER_ARCHIVE = [{"Config": str, "RepoTags": [str], "Layers": [str]}]
"""The file manifest.json that ``docker save`` writes."""
