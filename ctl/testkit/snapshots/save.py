"""Saves a temporary cluster: ``python -m knarr.ctl.testkit.snapshots.save STATE_DIR DESTINATION OPTIONS``.

The objects are saved while the cluster runs. If there are volumes, the cluster is then stopped, so that databases shut
down cleanly before their files are copied. The snapshot appears at the destination only when it is complete.
"""

import asyncio
import json
import signal
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from knarr.ctl.admin.snapshot import save_to
from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup import archive
from knarr.ctl.local.backup.checksums import record_files
from knarr.ctl.local.backup.images import check_images, share_images
from knarr.ctl.local.backup.scratch import partial_directory
from knarr.ctl.local.backup.volumes import claim_directories
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import STORE_CLIENT, Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.testkit import hollow
from knarr.ctl.testkit.images import USER_IMAGES
from knarr.ctl.testkit.rest import RestClient
from knarr.ctl.testkit.snapshots import readiness
from knarr.ctl.testkit.snapshots.metadata import (
    BACKUP,
    HOST_PATHS,
    VOLUMES,
    Snapshot,
    check_destination,
    write_metadata,
)
lazy from knarr.ctl.local.backup import volume_archives  # needs Linux

STOP_TIMEOUT_S = 900.0


def save(layout: Layout, destination: Path, snapshot: Snapshot, resume: bool) -> None:
    """Save a test cluster to ``destination``. Unless ``resume``, it may be left stopped. Raises CtlError, OSError."""
    check_destination(destination)
    with partial_directory(destination) as partial:
        api = RestClient(layout)
        snapshot = replace(snapshot, ready=readiness.ready_names(api), node_ports=_node_ports(api))
        if snapshot.containers:
            user_images = json.loads(layout.state_dir.with_name(USER_IMAGES).read_bytes())
            volumes = _save_with_containers(layout, partial, snapshot.ready, resume)
            snapshot = replace(snapshot, volumes=volumes, user_images=user_images)
        else:
            store = partial.with_name(archive.STORE)
            asyncio.run(save_to([hollow.store_url(layout)], layout.tls(STORE_CLIENT), store))
            settings = hollow.settings(snapshot.nodes, snapshot.kubernetes_dir, snapshot.kubernetes_version)
            archive.pack(partial / BACKUP, LocalCluster(layout, settings), store)
        if layout.purging.exists() or not layout.pki.exists():  # its owner was killed, so files may have been missed
            raise CtlError("the cluster was removed while it was being saved")
        write_metadata(partial, replace(snapshot, files=record_files(partial)))


def _node_ports(api: RestClient) -> list[int]:
    specs = [service["spec"] for service in api.request("GET", "/api/v1/services")["items"]]
    ports = {port.get("nodePort") for spec in specs for port in spec.get("ports", ())}
    return sorted(filter(None, ports | {spec.get("healthCheckNodePort") for spec in specs}))


def _save_with_containers(layout: Layout, directory: Path, ready: list[str], resume: bool) -> list[str]:
    """Save objects, images and volumes. Returns the names of the volumes."""
    cluster = Cluster(state_dir=layout.state_dir)
    settings = read_settings(layout)
    api = RestClient(layout)
    cluster.ctl("backup", "create", str(directory / BACKUP))
    for node in reversed(nodes(settings)):  # the first node builds, so its names take precedence
        share_images(node.files(layout).state_dir, directory, is_independent=True)
    check_images(directory)
    paths = [path for claims in claim_directories(settings).values() for path in (layout.state_dir / claims).glob("*")]
    files = {path: directory / VOLUMES / f"{path.name}.tar" for path in paths if not path.suffix}
    names = sorted(path.name for path in files)
    if any(layout.host_paths.glob("*")):
        files[layout.host_paths] = directory / VOLUMES / HOST_PATHS
    if not files:
        return []
    stopped = readiness.container_ids(api)
    with ExitStack() as stack:
        if resume:
            stack.callback(readiness.wait_for, api, ready, lambda: False, stopped)
            stack.callback(cluster.ctl, "up")
        if (result := cluster.run("down", timeout_s=STOP_TIMEOUT_S)).returncode:
            raise CtlError(f"cannot stop the cluster: {result.stderr.strip()}")
        volume_archives.transfer(volume_archives.PACK, layout, files)
    return names


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the partial snapshot
    options = json.loads(sys.argv[3])
    try:
        save(Layout(Path(sys.argv[1])), Path(sys.argv[2]), Snapshot(**options["cluster"]), options["resume"])
    except (CtlError, OSError) as error:
        sys.exit(str(error))
