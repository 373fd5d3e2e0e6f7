"""``ctl cri``: crictl's commands. Importing this module loads neither gRPC nor generated code nor aiohttp."""

from knarr.ctl.crictl import config_command, containers, extensions, images, logs, pods, runtime_info, stats, streams
from knarr.ctl.crictl.group import cri

__all__ = [
    "config_command",
    "containers",
    "cri",
    "extensions",
    "images",
    "logs",
    "pods",
    "runtime_info",
    "stats",
    "streams",
]
