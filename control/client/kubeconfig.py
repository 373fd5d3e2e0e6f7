"""Support for kubectl's config files: merge several files, read embedded credentials, recognize knarr's clusters.

``ctl up`` marks the entries that it adds with an extension. In a cluster entry, the extension holds the gRPC address,
because ``server`` is the address of the HTTP API, which kubectl uses.
"""

import os
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from knarr.installation import portable

EXTENSION = "knarr"
"""The name of knarr's extension. Its fields: ``grpc``, the gRPC address; ``state-dir``, the cluster's directory."""

SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}
"""The lists in a config, and the field of their entries that holds the content."""

PATHS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")


def extension(grpc: str, state_dir: Path) -> list[dict[str, Any]]:
    """The ``extensions`` that mark an entry as knarr's. ``grpc`` is empty if the cluster has no gRPC API."""
    fields = {**({"grpc": grpc} if grpc else {}), "state-dir": str(state_dir.absolute())}
    return [{"name": EXTENSION, "extension": fields}]


def mark_of(entry: Mapping[str, Any]) -> Mapping[str, Any]:
    """The fields of knarr's extension in a cluster, user or context; empty if there is none."""
    for item in entry.get("extensions") or ():
        if isinstance(item, dict) and item.get("name") == EXTENSION and isinstance(item.get("extension"), dict):
            return dict(item["extension"])
    return {}


def entries(config: Mapping[str, Any], section: str) -> dict[str, dict[str, Any]]:
    """The content of a section's entries, by name. The first entry of a name wins; empty entries are skipped."""
    by_name: dict[str, dict[str, Any]] = {}
    for entry in config.get(section) or ():
        if isinstance(entry, dict) and isinstance(content := entry.get(SECTIONS[section]), dict):
            by_name.setdefault(str(entry.get("name")), content)
    return by_name


def merge(files: Sequence[tuple[Path, Mapping[str, Any]]]) -> dict[str, Any]:
    """Merge configs by kubectl's rule for $KUBECONFIG: of several entries with one name, the first wins. Pure.

    Paths are relative to the file that contains them, so they are joined with its directory.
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
    """The file with the certificate or key ``name`` of an entry in the config ``path``; None when it has none.

    Embedded data (``NAME-data``) has priority over a path, as in kubectl. Raises ValueError if it is not base64.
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
    from binascii import a2b_base64

    return Path(portable.private_file(a2b_base64(data)))
