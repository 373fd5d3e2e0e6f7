"""Adapts a stopped cluster to the new place of its state directory, before any component starts there.

The new place is first added to the directory's history (``state/location.py``). Each file is then replaced atomically,
and finally the move is marked as complete. After an interruption, the next start repeats all steps, even if the
directory has moved again. Nothing is ever written to the old place.

Objects in the store may keep old paths, because a worker node cannot change them. The kubelet therefore translates the
path of every volume that it mounts.
"""

import json
import re
from functools import partial
from pathlib import Path

from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import systemd
from knarr.ctl.local.host.ports import network_owner
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import runtime
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import Location, Place, ctl_for, is_same, places_of, read_location, running_pids
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.storage.moved_paths import MovedPaths, rewrite, rewrite_json
lazy from knarr.control.client.config import read_config
lazy from knarr.cri_runtime.relocation import adopt_journals, relocate_node
lazy from knarr.ctl.local.state.losses import loss_warnings

UNSHARED = ("lock", "pki", "store", "cri", "kubelet", "kubelet/claims", "volumes", "containers", "nodes", "registry")
"""The files that a copied state directory must not share with its original. ``lock`` detects hard-linked copies."""


def check_move(cluster: LocalCluster) -> None:
    """Raise LocalClusterError if a moved state directory cannot be started at its new path. This changes nothing."""
    layout = cluster.layout
    location = read_location(layout)
    location.check_was_stopped()
    for original in location.originals:
        _check_independent(cluster, original)
    if (origin := location.moved_from) and (not layout.settings.exists() or loss_warnings(layout)):
        raise LocalClusterError(
            f"{layout.state_dir} lacks settings, keys or objects of the cluster from {origin.state_dir}: copy the "
            "whole directory again with 'sudo cp -a', or move it back"
        )


def _check_independent(cluster: LocalCluster, original: Place) -> None:
    layout = cluster.layout
    settings = cluster.settings
    if shared := [name for name in UNSHARED if is_same(Path(original.state_dir, name), layout.state_dir / name)]:
        raise LocalClusterError(
            f"{layout.state_dir} shares {', '.join(shared)} with {original.state_dir} through links: replace the links "
            "with copies of their targets, or move the directory instead of copying it"
        )
    if not running_pids(Path(original.run)):
        return
    theirs = read_settings(original.layout)
    has_same_objects = (
        settings.store and theirs.store == settings.store and theirs.store_prefix == settings.store_prefix
    )
    # Without root, a port conflict would not stop the start, and the copy's clients would reach the original.
    has_same_ports = layout.rootless.exists() and theirs.port_offset == settings.port_offset
    if has_same_objects or has_same_ports or network_owner(runtime(cluster, nodes(settings)[0])):
        raise LocalClusterError(
            f"{layout.state_dir} comes from {original.state_dir}, where a cluster is running with the same addresses: "
            f"stop that cluster first with '{ctl_for(original.layout)} down'"
        )


def relocate(layout: Layout) -> None:
    """Update the stored paths if the state directory has moved. The caller holds the lock. Raises OSError."""
    location = read_location(layout)
    here = places_of(layout)
    if not location.is_outdated:
        if not layout.location.exists():
            location.write()
        return
    own_runs = [place.run for place in (*here, *location.recorded) if is_same(place.state_dir, layout.state_dir)]
    if any(running_pids(Path(run)) for run in own_runs):  # it was started under another name of this directory
        return
    Location(layout, [], [*here, *location.elsewhere]).write()
    write_settings(layout, read_settings(layout))  # reading translates their paths
    _rewrite_configs(layout, location.moved_paths)
    _rewrite_nodes(location)
    Location(layout, here, location.elsewhere).write()
    if origin := location.moved_from:
        cli.echo(f"note: the cluster from {origin.state_dir} now keeps its data in {layout.state_dir}", err=True)
        if systemd.is_installed(origin.layout) and not systemd.is_installed(layout):
            cli.echo(
                f"warning: {systemd.unit_name(origin.layout)} still starts the old directory at boot: disable that "
                f"unit, and run '{ctl_for(layout)} up --boot'",
                err=True,
            )


def _rewrite_configs(layout: Layout, moved: MovedPaths) -> None:
    def edit_kubeconfig(path: Path, _: bytes) -> bytes:
        return json.dumps(moved.translate_json(read_config(path)), indent=2).encode() + b"\n"

    def edit_toml(text: bytes) -> bytes:
        return re.sub(r"""(?<=["'])/[^"'\n]+""", lambda path: moved.translate(path[0]), text.decode()).encode()

    for path in (layout.config, layout.kubeconfig):
        rewrite(path, partial(edit_kubeconfig, path))
    rewrite(layout.registries, edit_toml)
    rewrite_json(layout.environment, moved.translate_json)


def _rewrite_nodes(location: Location) -> None:
    layout = location.layout
    moved = location.moved_paths
    for files in (layout, *map(Layout, layout.state_dir.glob("nodes/*"))):
        relocate_node(files.state_dir, files.runtime_root, moved)
        for name in ("config.yaml", "scheduler-config.json"):  # 'ctl kind' writes both files as JSON
            rewrite_json(files.kubelet / name, moved.translate_json)
    endpoints = [f"unix://{place.run}/{layout.runtime_socket.name}" for place in (*location.recorded, *location.former)]
    adopt_journals(layout.state_dir, layout.runtime_endpoint, endpoints)
