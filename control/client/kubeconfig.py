"""Support for kubectl's config files: merge several files, read embedded credentials, recognise knarr's clusters.

``ctl up`` marks the entries that it adds by an extension. In a cluster entry it holds the gRPC address, since
``server`` is the address of the HTTP API, which kubectl uses.
"""

import os
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from knarr.linux import compat

EXTENSION = "knarr"
"""The name of knarr's extension. Its fields: ``grpc``, the gRPC address; ``state-dir``, the cluster's directory."""

SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}
"""The lists of a config, and the member of their entries that holds the content."""

PATHS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")


def extension(grpc: str, state_dir: Path) -> list[dict[str, Any]]:
    """The ``extensions`` that mark an entry as knarr's."""
    return [{"name": EXTENSION, "extension": {"grpc": grpc, "state-dir": str(state_dir.absolute())}}]


def mark_of(entry: Mapping[str, Any]) -> Mapping[str, Any]:
    """The fields of knarr's extension in a cluster, user or context; empty if there is none."""
    for each in entry.get("extensions") or ():
        if isinstance(each, dict) and each.get("name") == EXTENSION and isinstance(each.get("extension"), dict):
            return dict(each["extension"])
    return {}


def entries(config: Mapping[str, Any], section: str) -> dict[str, dict[str, Any]]:
    """The content of a section's entries, by name. The first entry of a name counts; those without content do not."""
    by_name: dict[str, dict[str, Any]] = {}
    for each in config.get(section) or ():
        if isinstance(each, dict) and isinstance(said := each.get(SECTIONS[section]), dict):
            by_name.setdefault(str(each.get("name")), said)
    return by_name


def merge(files: Sequence[tuple[Path, Mapping[str, Any]]]) -> dict[str, Any]:
    """Merge configs by kubectl's rule for $KUBECONFIG: of several entries with one name, the first counts. Pure.

    Paths are relative to the file that contains them, so they are joined with its directory.
    """
    whole: dict[str, Any] = {"apiVersion": "v1", "kind": "Config"}
    for section, member in SECTIONS.items():
        merged: dict[str, dict[str, Any]] = {}
        for path, config in files:
            for name, said in entries(config, section).items():
                merged.setdefault(name, _absolute(path, said))
        whole[section] = [{"name": name, member: said} for name, said in merged.items()]
    current = (str(config["current-context"]) for _, config in files if config.get("current-context"))
    return {**whole, "current-context": next(current, "")}


def _absolute(path: Path, said: Mapping[str, Any]) -> dict[str, Any]:
    return {key: str(path.parent / value) if key in PATHS and value else value for key, value in said.items()}


def pem_file(path: Path, said: Mapping[str, Any], name: str) -> Path | None:
    """The file with the certificate or key ``name`` of an entry in the config ``path``; None when it has none.

    Embedded data (``NAME-data``) has priority over a path, as in kubectl. Raises ValueError if it is not base64.
    """
    if said.get(f"{name}-data"):
        try:
            return _in_memory(str(said[f"{name}-data"]))
        except ValueError as err:
            raise ValueError(f"{name}-data is not base64: {err}") from err
    return path.parent / str(said[name]) if said.get(name) else None


@cache
def _in_memory(data: str) -> Path:
    """Write the data to a file in the memory of this process, because TLS libraries expect files."""
    from binascii import a2b_base64

    content = a2b_base64(data)
    descriptor = compat.memfd_create("credentials", compat.MFD_CLOEXEC)
    with os.fdopen(descriptor, "wb", closefd=False) as file:
        file.write(content)
    return Path(f"/proc/self/fd/{descriptor}")
