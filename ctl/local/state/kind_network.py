"""Registers the nodes of a ``ctl kind`` cluster in the Docker network called ``kind``."""

import os
from contextlib import suppress
from pathlib import Path

from knarr.containers.kind.network import POINTER_SUFFIX, RECORD, ClusterRecord
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import DEFAULT_STATE_DIR, Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.storage.files import make_directory, replace_file


def engine_of(cluster: LocalCluster) -> Layout | None:
    """Return the state directory of the cluster's Docker daemon, if that daemon is this user's knarr engine."""
    socket = Path(cluster.settings.docker_socket).resolve()
    for layout in (Layout(DEFAULT_STATE_DIR), Layout(socket.parent.parent)):
        with suppress(OSError):
            if layout.engine_socket.resolve() == socket and layout.settings.stat().st_uid == os.geteuid():
                return layout
    return None


def publish_nodes(cluster: LocalCluster) -> None:
    """Write the node addresses to a file, and tell knarr's Docker engine where that file is. Raises OSError."""
    settings = cluster.settings
    addresses = {node.name: node.ip for node in nodes(settings)}
    record = ClusterRecord(addresses, is_routed=settings.is_routed, docker_socket=settings.docker_socket)
    path = cluster.layout.state_dir.absolute() / RECORD
    replace_file(path, record.render(), 0o644, durable=False)
    if pointer := _pointer(cluster):
        make_directory(pointer.parent, 0o700)
        # An engine that starts removes temporary files here, so this file is written in place.
        pointer.write_bytes(os.fsencode(path))


def withdraw_nodes(cluster: LocalCluster) -> None:
    """Unregister a deleted cluster's nodes from knarr's Docker engine. Raises OSError."""
    if pointer := _pointer(cluster):
        pointer.unlink(missing_ok=True)


def _pointer(cluster: LocalCluster) -> Path | None:
    engine = engine_of(cluster)
    if engine is None:
        return None
    return engine.state_dir / "networks" / f"{cluster.layout.state_dir.name}{POINTER_SUFFIX}"
