"""Emulate the programs that scripts most often run on kind nodes: ``crictl``, ``ctr images`` and ``systemctl``."""

import asyncio
import subprocess
import sys
from argparse import ArgumentParser
from collections.abc import Sequence
from pathlib import PurePosixPath

from knarr.containers.kind import differences
from knarr.containers.node_files import REGISTRY_HOSTS, RUNTIME_CONFIG
from knarr.ctl.client.context import environment_for
from knarr.ctl.kind.node_audit import refuse, report
from knarr.ctl.kind.node_commands import LOG_VARIABLE
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node, own_files
from knarr.storage.files import replace_file
lazy from knarr.ctl.client.images.replication import ids_by_name
lazy from knarr.ctl.kind.containerd_patches import Registries
lazy from knarr.ctl.local.host.restart import restart_components
lazy from knarr.ctl.local.state.components import kubelet
lazy from knarr.ctl.local.state.lock import exclusive_cluster
lazy from knarr.formats.toml import load_toml
lazy from knarr.rpc.blocking_client import run_blocking

REQUESTS = PurePosixPath("/run/knarr-restart")
LOCAL_CAS = PurePosixPath("/usr/local/share/ca-certificates")
SYSTEMCTL = f"""\
#!/bin/sh
# knarr's nodes have no systemd. This records which units to restart when 'docker exec' has ended.
refuse() {{
    echo "systemctl: a node of knarr can only restart containerd and kubelet" >&2
    echo systemd >>"${{{LOG_VARIABLE}:-/dev/null}}"
    exit 1
}}
case "$1" in
    daemon-reload) exit 0 ;;
    restart | reload | try-restart | reload-or-restart) shift ;;
    *) refuse ;;
esac
for unit; do
    case "${{unit%.service}}" in
        containerd | kubelet) echo "${{unit%.service}}" >>{REQUESTS} ;;
        -*) ;;
        *) refuse ;;
    esac
done
"""


def run_ctl(cluster: LocalCluster, node: Node, *words: str) -> int:
    """Run a ctl command against the node's container runtime."""
    argv = [sys.executable, "-P", "-m", "knarr.ctl", "-r", node.files(cluster.layout).runtime_endpoint, *words]
    return subprocess.call(argv, env=environment_for(cluster.layout.state_dir))


def run_ctr(cluster: LocalCluster, node: Node, arguments: Sequence[str]) -> int:
    """Run ``ctr images``. Raises CtlError."""
    parser = ArgumentParser("ctr", add_help=False)
    for option in (("-n", "--namespace"), ("--snapshotter",), ("--platform",), ("--hosts-dir",)):
        parser.add_argument(*option)
    parser.add_argument("-q", "--quiet", action="store_true")
    for flag in ("--all-platforms", "--digests", "--force", "--no-unpack", "--plain-http", "--local"):
        parser.add_argument(flag, action="store_true")
    options, words = parser.parse_known_args(arguments)
    match words:
        case ["images" | "image" | "i", "list" | "ls"]:
            return _list_images(cluster, node, options.quiet)
        case ["images" | "image" | "i", "import", "-"]:
            return run_ctl(cluster, node, "image", "load")
        case ["images" | "image" | "i", "import", path]:
            archive = own_files(cluster.layout, cluster.settings, node).locate(f"/{path}").host_path
            return run_ctl(cluster, node, "image", "load", "--input", str(archive))
        case ["images" | "image" | "i", "pull", image]:
            return run_ctl(cluster, node, "cri", "pull", image)
        case ["images" | "image" | "i", "tag", source, target]:
            return run_ctl(cluster, node, "image", "tag", source, target)
    refuse(cluster, node, "a node of knarr has only 'ctr images list', 'import', 'pull' and 'tag'")


def _list_images(cluster: LocalCluster, node: Node, is_quiet: bool) -> int:
    ids = run_blocking(ids_by_name(node.files(cluster.layout).runtime_endpoint))
    rows = {"REF": "ID", **ids}
    for name in ids if is_quiet else rows:
        cli.echo(name if is_quiet else f"{name} {rows[name]}")
    return 0


def install_systemctl(cluster: LocalCluster, node: Node) -> None:
    """Install a fake ``systemctl`` in the node's /usr/local/bin, unless the user mounted over it. Raises OSError."""
    files = own_files(cluster.layout, cluster.settings, node)
    script = files.locate("/usr/local/bin/systemctl").host_path
    if script.is_relative_to(files.tree) and script.parent.is_dir():
        replace_file(script, SYSTEMCTL, 0o755, durable=False, shared=True)


def restart_requested_units(cluster: LocalCluster, node: Node) -> None:
    """Carry out the restarts that a command requested through the node's fake ``systemctl``.

    Raises CtlError, OSError.
    """
    requests = own_files(cluster.layout, cluster.settings, node).locate(REQUESTS).host_path
    if not requests.is_file():
        return
    units = requests.read_text(errors="replace").split()
    requests.unlink()
    if "containerd" in units:
        _apply_runtime_config(cluster, node)
    if "kubelet" in units:
        _restart_kubelet(cluster, node)


def _apply_runtime_config(cluster: LocalCluster, node: Node) -> None:
    """Apply a node's containerd registry settings and CA certificates to knarr's runtime.

    No restart is needed, because the runtime rereads them on each pull. The registry settings affect all nodes.
    """
    layout = cluster.layout
    files = own_files(layout, cluster.settings, node)
    trusted = files.locate(REGISTRY_HOSTS / "_default").host_path
    for entry in files.locate(LOCAL_CAS).host_path.glob("*.crt"):
        certificate = files.locate(LOCAL_CAS / entry.name).host_path  # it may be a link on the node
        trusted.mkdir(parents=True, exist_ok=True)
        replace_file(trusted / entry.name, certificate.read_bytes(), 0o644)
    config = files.locate(RUNTIME_CONFIG).host_path
    if not config.is_file():
        return
    try:
        tables = load_toml(layout.registries.read_bytes())
    except ValueError as err:
        raise CtlError(f"{layout.registries} is not valid: {err}") from err
    registries = Registries(lambda path: str(files.locate(f"/{path}").host_path), tables)
    before = registries.render()
    registries.read(str(RUNTIME_CONFIG), config.read_text(errors="replace"))
    if registries.render() != before:
        replace_file(layout.registries, registries.render(), 0o600)
    for warning in registries.warnings:
        if warning not in registries.breaking:
            cli.echo(f"Note: {warning}", err=True)
    reported = differences.read(files.kubelet)
    report(cluster, node, [warning for warning in registries.breaking if warning not in reported])


def _restart_kubelet(cluster: LocalCluster, node: Node) -> None:
    with exclusive_cluster(cluster.layout) as cluster:
        if not cluster.layout.run.exists():  # 'ctl down' had the lock
            name = cluster.settings.cluster_name
            raise CtlError(f"node {node.name} is not running: start it with 'ctl --cluster {name} up'")
        asyncio.run(restart_components(cluster, [kubelet(cluster, node)], lambda line: None))
