"""Support for kubectl's config files: merge several files, read embedded credentials, recognize knarr's clusters.

``ctl up`` marks the entries that it adds with an extension. In a cluster entry, the extension holds the gRPC address,
because ``server`` is the address of the HTTP API, which kubectl uses.
"""

import os
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any
lazy from binascii import a2b_base64

from knarr.installation import portable

EXTENSION = "knarr"
"""The name of knarr's kubeconfig extension, which holds a cluster's gRPC address and state directory."""

SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}
"""Maps each list in a kubeconfig to the field that holds an entry's settings."""

PATHS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")


def extension(grpc: str, state_dir: Path) -> list[dict[str, Any]]:
    """The ``extensions`` that mark an entry as knarr's. ``grpc`` is empty if the cluster has no gRPC API."""
    fields = {**({"grpc": grpc} if grpc else {}), "state-dir": str(state_dir.absolute())}
    return [{"name": EXTENSION, "extension": fields}]


def mark_of(entry: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the fields of knarr's extension in a kubeconfig entry, or an empty mapping if the extension is missing."""
    for item in entry.get("extensions") or ():
        if isinstance(item, dict) and item.get("name") == EXTENSION and isinstance(item.get("extension"), dict):
            return dict(item["extension"])
    return {}


def entries(config: Mapping[str, Any], section: str) -> dict[str, dict[str, Any]]:
    """Return the entries of a kubeconfig section by name. If a name is repeated, the first entry is used."""
    by_name: dict[str, dict[str, Any]] = {}
    for entry in config.get(section) or ():
        if isinstance(entry, dict) and isinstance(content := entry.get(SECTIONS[section]), dict):
            by_name.setdefault(str(entry.get("name")), content)
    return by_name


def merge(files: Sequence[tuple[Path, Mapping[str, Any]]]) -> dict[str, Any]:
    """Merge kubeconfig files as kubectl does, keeping the first entry for each name.

    Relative paths are resolved against the directory of the file that contains them.
    """
    result: dict[str, Any] = {"apiVersion": "v1", "kind": "Config"}
    for section, member in SECTIONS.items():
        merged: dict[str, dict[str, Any]] = {}
        for path, config in files:
            for name, content in entries(config, section).items():
                merged.setdefault(name, _absolute(path, content))
        result[section] = [{"name": name, member: content} for name, content in merged.items()]
    current = (str(config["current-context"]) for _, config in files if config.get("current-context"))
    return {**result, "current-context": next(current, "")}


def _absolute(path: Path, entry: Mapping[str, Any]) -> dict[str, Any]:
    result = {key: str(path.parent / value) if key in PATHS and value else value for key, value in entry.items()}
    if isinstance(plugin := entry.get("exec"), dict) and plugin.get("command"):
        result["exec"] = {**plugin, "command": plugin_command(path.parent, str(plugin["command"]))}
    return result


def plugin_command(directory: Path, command: str) -> str:
    """The program of an exec plugin: a name to look up in $PATH, or a path relative to the config's ``directory``."""
    return str(directory.absolute() / command) if os.sep in command else command


def pem_file(path: Path, entry: Mapping[str, Any], name: str) -> Path | None:
    """Return the path of a kubeconfig entry's certificate or key, or None if the field ``name`` is not set.

    Embedded data (``NAME-data``) takes precedence, as in kubectl, and is written to a private file. Raises ValueError
    if the data is not valid base64.
    """
    if entry.get(f"{name}-data"):
        try:
            return _as_file(str(entry[f"{name}-data"]))
        except ValueError as err:
            raise ValueError(f"{name}-data is not base64: {err}") from err
    return path.parent / str(entry[name]) if entry.get(name) else None


@cache
def _as_file(data: str) -> Path:
    """Write the data to a private file of this process, because TLS libraries expect files."""
    return Path(portable.private_file(a2b_base64(data)))
