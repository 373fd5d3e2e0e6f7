"""``ctl up``: starts the cluster of the state directory, or any of its components that are stopped."""

import asyncio
import json
import os
import time
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial, wraps
from ipaddress import IPv4Address
from pathlib import Path
from socket import IPPROTO_TCP
from typing import TYPE_CHECKING, Any

from knarr.concurrency.tasks import TaskGroup, expected_errors
from knarr.control.client.config import read_config
from knarr.control.client.kubeconfig import extension
from knarr.ctl.admin import address_change, moves
from knarr.ctl.admin.certificate_renewal import renew_logins
from knarr.ctl.admin.doctor import check_host, note_logout
from knarr.ctl.admin.down import bring_down, finish_interrupted_stop
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.config import merge_config, render_config
from knarr.ctl.client.context import Context, is_listening
from knarr.ctl.client.images.replication import sync_images
from knarr.ctl.lib.console.details import details_hidden, shows_details
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.defaults import STARTED
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.external_etcd import flags as etcd
from knarr.ctl.local.external_etcd import ownership
from knarr.ctl.local.external_etcd.connection import reports_watch_progress
from knarr.ctl.local.external_etcd.control_planes import register
from knarr.ctl.local.host import external_runtime, http_api, supervisor_client, systemd
from knarr.ctl.local.host.certificates import overdue_files
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.host.converge import HEALTH_DEADLINE_S, Reporter, check_paths, converge, missing, prepare
from knarr.ctl.local.host.firewall import firewall_warnings
from knarr.ctl.local.host.node_marks import mark_nodes
from knarr.ctl.local.host.node_readiness import wait_for_node
from knarr.ctl.local.host.port_forwarder.start import is_forwarded
from knarr.ctl.local.host.ports import check_available, check_network
from knarr.ctl.local.host.processes import find
from knarr.ctl.local.host.relocation import check_move
from knarr.ctl.local.host.restart import find_outdated, restart_components
from knarr.ctl.local.host.rootless import isolation
from knarr.ctl.local.host.rootless.limitations import print_limitations
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.host.stored_commands import update_stored_commands
from knarr.ctl.local.membership import kubeadm, members, registry_hosting
from knarr.ctl.local.membership.pod_ranges import check_ranges
from knarr.ctl.local.membership.running_release import check_this_host
from knarr.ctl.local.membership.upgrade_lock import upgrade_lock
from knarr.ctl.local.membership.worker_certificates import renew_worker
from knarr.ctl.local.state import unfinished, upgrade_notes, wireguard
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, apiserver, components, runtime, store
from knarr.ctl.local.state.encryption import write_encryption
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.kubeadm_files import write_kubeadm_files
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.local_https import link_local_ca
from knarr.ctl.local.state.lock import exclusive, exclusive_ports
from knarr.ctl.local.state.losses import loss_warnings
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.pki import ensure_key, ensure_pki, protect
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.setting_fields import flags
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.local.upstream import choice
from knarr.ctl.local.upstream.binaries import untested_warning
from knarr.ctl.local.upstream.feature_gates import gate_warnings
from knarr.linux.port_holder import is_free
from knarr.linux.privileges import NO_CONTAINERS
from knarr.raftstore.errors import EtcdError
from knarr.storage.files import replace_file
lazy from knarr.control.client import errors
lazy from knarr.ctl.local.upstream import bootstrap

if TYPE_CHECKING:
    from knarr.control.client import Client


def _choose_control_plane(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that ``--kubernetes`` is resolved first, while downloads can still use the host network."""

    @wraps(command)
    def run(context: Context, **requested: Any) -> None:
        command(context, **choice.choose(context.layout, requested))

    return run


def _hide_details_if_quiet(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that ``--quiet`` hides its routine messages."""

    @wraps(command)
    def run(context: Context, quiet: bool = False, **requested: Any) -> None:
        with details_hidden() if quiet else nullcontext():
            command(context, **requested)

    return run


@cli.command()
@flags("port_offset", "hollow")
@flags("node_name", "node_ip")
@cli.option(
    "--control-plane-ip",
    type=IPv4Address,
    metavar="ADDRESS",
    help="New address of a control plane, if none is reachable at its previous address.",
)
@flags("node_files", "encrypt")
@etcd.options
@cluster_kubeconfig.options
@flags("restart")
@cli.option("--quiet", is_flag=True, help="Print only the messages that need your attention.")
@_hide_details_if_quiet
@_choose_control_plane
@survive_hangup()
@as_root("ctl up", begins=True)
@spinner("Starting the cluster")
def up(
    context: Context,
    kubeconfig: bool | None,
    keep_context: bool | None,
    at_boot: bool | None = cli.option(
        "--boot/--no-boot",
        default=None,
        help="Also start the cluster when this host boots, using systemd (default off).",
    ),
    **requested: Any,
) -> None:
    """Start the cluster, or any of its components that are stopped, and wait until it is healthy.

    Running it again is safe: it starts only what is not running. Flags are remembered for the next time.
    """
    started_at = time.monotonic()
    layout = context.layout
    files = etcd.pop_tls_files(requested)
    control_plane_ip = requested.pop("control_plane_ip")
    requested["runtime"] = external_runtime.choose_runtime(layout, context.runtime_flag)
    etcd.check_choice(layout, requested["store"])
    selected = resolve_settings(layout, **requested)  # reports wrong flags before anything is created
    planned = LocalCluster(layout, selected)
    needs_kubeconfig_variable = not (selected.cluster_name or selected.joined)  # 'ctl kind' writes the user's file
    check_paths(planned, needs_kubectl=needs_kubeconfig_variable)
    check_move(planned)
    if reason := address_change.lan_range_error(planned):
        if requested["lan"] is not None:
            raise LocalClusterError(reason)
        cli.echo(f"warning: {reason}", err=True)  # the host is in another network now
    if selected.runtime:
        external_runtime.check(selected.runtime)
    if selected.store:
        ownership.check(planned, files)
    supervisor_client.interrupt(layout)
    with firewall_warnings(layout), exclusive(layout), unfinished.recorded(layout.state_dir, unfinished.UP):
        if control_plane_ip:
            address_change.add_control_plane(layout, str(control_plane_ip))
        finish_interrupted_stop(layout, cli.inform)
        for warning in loss_warnings(layout):
            cli.echo(warning, err=True)
        settings, obstacle = http_api.decide(
            LocalCluster(layout, resolve_settings(layout, **requested)), requested["rest"]
        )
        cluster = LocalCluster(layout, settings)
        check_ranges(cluster)
        if settings.store:
            etcd.install_tls_files(layout.pki, settings, files)
        with (
            exclusive_ports(settings.port_offset),
            upgrade_notes.report_after(layout, cli.inform),
            configure_boot(layout, at_boot),
        ):
            if files and find(api := apiserver(cluster), layout):  # the API server has loaded the old TLS files
                asyncio.run(restart_components(cluster, [api], cli.inform))
            if settings.control_plane.is_upstream_here:
                changed = _start_upstream(cluster)
            else:
                changed = bring_up(cluster, cli.inform)
        if requested["lan"] is not None and not settings.joined:
            asyncio.run(address_change.publish_lan_range(cluster))
        moves.adopt_contexts(layout)
        context_notes = list(cluster_kubeconfig.add_cluster(cluster, kubeconfig, keep_context, is_new=changed))
    try:
        systemd.set_user_unit(layout, is_active=True)
    except LocalClusterError as err:
        cli.echo(f"warning: the cluster is up, but its unit is not active: {err}", err=True)
    if changed or at_boot:
        note_logout(cluster)
    if changed:
        _print_summary(cluster, time.monotonic() - started_at)
    elif shows_details():
        cli.inform(f"already up ({layout.state_dir})")
    if obstacle:
        cli.echo(f"warning: Kubernetes' HTTP API is off: {obstacle}", err=True)
    for line in context_notes:
        cli.inform(line)


def _start_upstream(cluster: LocalCluster) -> bool:
    """Start a cluster that runs the upstream Kubernetes control plane. Returns False if it was already up.

    The Kubernetes binaries may reject a flag after other components have started. In that case, a cluster that was down
    is stopped again.
    """
    layout = cluster.layout
    if warning := untested_warning(cluster.settings.kubernetes_version):
        cli.echo(f"warning: {warning}", err=True)
    for warning in gate_warnings(cluster.settings.feature_gates):
        cli.echo(f"warning: {warning}", err=True)
    if cluster.settings.store and not find(apiserver(cluster), layout):
        watch_cache = asyncio.run(reports_watch_progress(cluster))
        cluster = LocalCluster(layout, replace(cluster.settings, watch_cache=watch_cache))
        if not watch_cache:
            remedy = "upgrade etcd to 3.5.13 or later"
            cli.echo(
                f"warning: this etcd is too old for kube-apiserver's watch cache, which is off: {remedy}", err=True
            )
    was_down = not layout.run.exists()
    with choice.saved_on_success(layout):
        try:
            return bring_up(cluster, cli.inform)
        except LocalClusterError:
            if was_down and layout.run.exists():
                with suppress(LocalClusterError):
                    bring_down(layout, lambda line: None)
            raise


def _print_summary(cluster: LocalCluster, duration_s: float) -> None:
    names = ", ".join(node.name for node in nodes(cluster.settings))
    ready = f"node {names} is Ready" if cluster.settings.nodes == 1 else f"nodes {names} are Ready"
    if not cluster.settings.has_node:
        ready = "the API is ready"
        cli.echo(f"warning: the cluster has no node ('ctl up --hollow 1' simulates one): {NO_CONTAINERS}", err=True)
        cli.echo(f"note: {isolation.alternative()}", err=True)
    if not shows_details():
        return
    cli.inform(f"up in {duration_s:.1f} s; {ready}")
    if cluster.settings.control_plane.is_upstream_here:
        cli.inform(f"server {cluster.settings.control_plane.name} ({cluster.settings.kubernetes_dir})")
    cli.inform(f"logs   {cluster.layout.logs}/COMPONENT.log")
    cli.inform(f"config {cluster.layout.config} (ctl finds it automatically)")
    cli.inform('tools  eval "$(ctl env)" points docker, kubectl and etcdctl at this cluster')


@contextmanager
def configure_boot(layout: Layout, enable: bool | None) -> Iterator[None]:
    """Enable or disable starting the cluster at boot. If ``enable`` is None, keep the current choice.

    A newly installed systemd unit is removed again if the block fails. Raises LocalClusterError.
    """
    was_installed = systemd.is_installed(layout)
    if enable:
        systemd.install(layout, supervisor_client.supervisor(layout).argv)
        systemd.write_environment(layout, os.environ)
        if systemd.IS_USER_UNIT:
            cli.echo("note: the cluster starts when you log in; after 'loginctl enable-linger', at boot", err=True)
    elif enable is False and was_installed:
        systemd.update_module_names(layout)  # systemd is about to run the unit's stop command
        supervisor_client.stop(layout)  # a supervisor without systemd replaces it
        systemd.remove(layout)
    update_stored_commands(layout)
    try:
        yield
    except BaseException:
        if enable and not was_installed:
            supervisor_client.stop(layout)
            systemd.remove(layout)
        raise


def bring_up(cluster: LocalCluster, report: Reporter, old: Sequence[Component] | None = None) -> bool:
    """Start the stopped components, and restart those in ``old``. Returns False if there was nothing to do.

    ``old`` defaults to the components that run with the flags of another knarr version. Raises LocalClusterError on
    failure, without shutting down a cluster that was already running.
    """
    layout = cluster.layout
    settings = cluster.settings
    if settings.wireguard and layout.rootless.exists():
        raise LocalClusterError("a rootless host cannot encrypt traffic: use root here, or a cluster without --encrypt")
    if settings.wireguard:
        wireguard.check_kernel()
    check_this_host(cluster)
    address_change.stop_outdated_components(cluster, report)
    desired = components(cluster)
    absent = missing(layout, desired)
    if old is None and (old := find_outdated(layout, desired)):
        with upgrade_lock(cluster):
            return bring_up(cluster, report, old)
    check_available(absent)
    if settings.runtime:
        check_network(runtime(cluster, nodes(settings)[0]))
    if absent and settings.has_node:
        kubelet = nodes(settings)[0].kubelet
        check_host(cluster, starts_node=any(component.name == kubelet for component in absent))
    is_new = not layout.config.exists()
    overdue = overdue_files(cluster)
    if settings.joined and not settings.is_guest:
        _renew_worker(cluster)
    if settings.joined and absent and not settings.is_guest:
        address_change.check_own_node(cluster, report)
    try:
        prepare(cluster)
        if is_new:
            print_limitations(layout, settings.id_emulation)
        with supervisor_client.ensure_running(layout):
            ensure_keys = partial(_ensure_keys, cluster, report, overdue.keys(), is_starting=bool(absent))
            # When upgrading, import all modules in advance, to shorten the downtime while a component is replaced.
            supervisor_client.warm(layout, [*absent, *old], meanwhile=ensure_keys, loads_all=bool(old))
            if settings.store:
                asyncio.run(register(cluster))
            if old:
                report(
                    "another version of knarr is running here: restarting its components one by one; pods keep running"
                )
            if settings.is_guest:
                kubeadm.certify_address(cluster)
                write_configs(cluster)  # its components read the config
            asyncio.run(_converge(cluster, report, old))
            for name in ("store.crt", "store.key"):  # the store of older versions had them, and nothing renews them
                (layout.pki / name).unlink(missing_ok=True)
            write_configs(cluster)
            if not settings.joined:
                for problem in renew_logins(cluster):
                    report(f"warning: {problem}")
            supervisor_client.supervise(cluster, desired)
            supervisor_client.expect(cluster, is_due=not _announce_address(cluster, report))
        (layout.state_dir / STARTED).touch()
    except (LocalClusterError, OSError, ExceptionGroup) as failure:
        causes = expected_errors(failure, LocalClusterError, OSError)
        if isinstance(causes[0], OSError):
            raise NotWritable(layout.state_dir, causes[0]) from failure
        text = "; ".join(map(str, causes))
        raise LocalClusterError(members.DELETED if members.REMOVED in text else text) from failure
    return bool(absent or old)


def _ensure_keys(cluster: LocalCluster, report: Reporter, overdue: Set[Path], is_starting: bool) -> None:
    """Create or renew certificates and keys, and report how many ``overdue`` files were renewed. Raises OSError."""
    layout = cluster.layout
    settings = cluster.settings
    if not settings.joined:  # otherwise the joined cluster has signed the certificates
        ensure_pki(layout.pki, settings)
    link_local_ca(layout)
    if renewed := overdue - overdue_files(cluster).keys():
        report(f"renewed {len(renewed)} certificate{'s' if len(renewed) > 1 else ''}")
    if keys := protect(layout.pki):
        report(f"warning: only root may read these keys now, but others could: {', '.join(map(str, keys))}")
    if settings.wireguard:
        wireguard.ensure_key(layout.wireguard_key)
    if settings.tokens:
        ensure_key(layout.signing_key, is_rsa=settings.control_plane.is_upstream)  # as with kubeadm
    write_kubeadm_files(cluster)
    if settings.encrypt is not None and is_starting:  # a running apiserver keeps the order that it has read
        write_encryption(layout.encryption, settings.encrypt)


def _renew_worker(cluster: LocalCluster) -> None:
    """Replace certificates that expired while this worker was off. Raises LocalClusterError."""
    try:
        renew_worker(cluster, HEALTH_DEADLINE_S)
    except OSError as err:
        raise LocalClusterError(f"cannot renew the certificates of this node: {err}") from err


def _announce_address(cluster: LocalCluster, report: Reporter) -> bool:
    """Notify the other hosts if this host's address has changed. Returns False if some did not respond."""
    if not cluster.settings.moved_from:
        return True
    if not cluster.settings.joined and (unreachable := asyncio.run(address_change.notify_nodes(cluster))):
        report(
            f"no response from {' and '.join(unreachable)}: the supervisor keeps sending them this host's new address"
        )
        return False
    write_settings(cluster.layout, replace(cluster.settings, moved_from=""))
    return True


def write_configs(cluster: LocalCluster) -> None:
    """Write the administrator's config file for ctl, and a kubeconfig for kubectl if the HTTP API is served."""
    layout = cluster.layout
    settings = cluster.settings
    _write_config(layout, layout.config, settings.api_server)
    if settings.rest:
        extensions = extension(settings.grpc_server, layout.state_dir)
        _write_config(layout, layout.kubeconfig, f"https://{settings.address('rest')}", extensions)
    elif settings.is_guest:
        _write_config(layout, layout.kubeconfig, settings.joined)
    else:
        layout.kubeconfig.unlink(missing_ok=True)


def _write_config(layout: Layout, path: Path, server: str, marks: Sequence[Any] = ()) -> None:
    tls = layout.admin_tls()
    config = render_config(server, tls.ca, tls.cert, tls.key, marks=marks)
    try:
        if path.exists():
            if not (old := read_config(path)):
                raise ValueError("it is empty")
            config = merge_config(config, old)
    except ValueError:
        effect = "commands now run as the administrator, in the namespace default"
        cli.echo(f"warning: {path} was damaged, and is replaced: {effect}", err=True)
    replace_file(path, json.dumps(config, indent=2) + "\n", 0o600)


async def _converge(cluster: LocalCluster, report: Reporter, old: Sequence[Component]) -> None:
    layout = cluster.layout
    settings = cluster.settings
    started_at = int(time.time())
    await restart_components(cluster, old, report)
    renewed = [component.name for component in old]

    async def nodes_are_ready(started: Sequence[str]) -> None:
        async with client_of(cluster) as client:
            async with TaskGroup() as tasks:
                for node in all_nodes if settings.has_node else ():
                    since_s = started_at if node.kubelet in (*started, *renewed) else 0
                    tasks.create_task(wait_for_node(client, cluster, node, since_s))
            if not settings.joined and settings.has_node:
                await mark_nodes(client, [node.name for node in all_nodes], settings.node_specs.split())
            if not settings.joined:
                await members.announce(cluster)
                await moves.update_volume_paths(cluster, report)
            if settings.has_registry:
                await _publish_registry(client, cluster, report)
        if settings.borrowed_port and not settings.is_routed:
            await asyncio.to_thread(_wait_for_borrowed_port, cluster)
        if settings.control_plane.is_upstream_here:
            await bootstrap.finish(cluster, report)

    async def start_remaining(started: Sequence[str]) -> None:
        if settings.control_plane.is_upstream_here:
            await bootstrap.install(cluster, report)
        is_new = settings.has_members and await members.reconcile_own_member(cluster, report)
        if several and started:  # a node may have missed new images: copy them before its kubelet starts pods
            runtimes = [node.files(layout).runtime_endpoint for node in all_nodes]
            await sync_images(runtimes[0], runtimes[1:], layout.kubelet / "pulled-images")
        try:
            await converge(layout, components(cluster), report, nodes_are_ready, supervisor_client.launch_when_ready)
        except BaseException:
            if is_new:  # remove the member while it runs: a cluster of two cannot do so without its vote
                with suppress(EtcdError):
                    async with members.connect(cluster) as others:
                        await members.remove(others, settings.node_name, settings.store_peer)
            raise

    all_nodes = nodes(settings)
    several = len(all_nodes) > 1
    if settings.runtime and is_listening(str(layout.runtime_socket)):  # 'ctl image' was used before
        try:
            await sync_images(layout.runtime_endpoint, [settings.runtime])
        except CtlError as err:  # the cluster works without these images
            report(f"warning: {err}")
    first = [runtime(cluster, node) for node in all_nodes] if several else []
    first += [store(cluster)] if settings.has_members else []  # the API server needs a member that may vote
    if settings.control_plane.is_upstream_here:
        # The other components need the roles that are created in between.
        first += [component for component in components(cluster) if component.name in ("store", "apiserver")]
    if first:
        await converge(layout, first, report, start_remaining, supervisor_client.launch_when_ready)
    else:
        await start_remaining(())


def _wait_for_borrowed_port(cluster: LocalCluster) -> None:
    """Wait until the port forwarder has opened the registry's extra port, since a script may push to it right away."""
    port = cluster.settings.borrowed_port
    if is_free(IPPROTO_TCP, "127.0.0.1", port):  # otherwise it is another program's, and stays closed
        is_forwarded(cluster.layout.logs, f"127.0.0.1:{port}")


async def _publish_registry(client: Client, cluster: LocalCluster, report: Reporter) -> None:
    try:
        await registry_hosting.publish(client, cluster.settings)
    except errors.ApiError as err:  # an admission webhook may deny it, or not be running yet
        report(f"warning: cannot publish the ConfigMap {registry_hosting.NAME}: {err}")
