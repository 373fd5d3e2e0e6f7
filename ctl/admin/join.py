"""``ctl join``: adds this host to an existing cluster, as a node or as a control plane."""

import os
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network

from cryptography.hazmat.primitives.asymmetric import ec

from knarr.control.api.security import jointokens, nodecertificates
from knarr.ctl.admin.down import bring_down, purge_state
from knarr.ctl.admin.up import bring_up
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.context import Context
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.directories import set_aside
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import external_runtime, supervisor_client
from knarr.ctl.local.host.clients import peer_of
from knarr.ctl.local.host.firewall import firewall_warnings
from knarr.ctl.local.host.ports import check_available
from knarr.ctl.local.host.rootless.isolation import require_namespaces
from knarr.ctl.local.host.rootless.namespaces import as_root
from knarr.ctl.local.membership import controlplane, discovery, kubeadm, running_release
from knarr.ctl.local.membership.cluster_info import SETTINGS, SETTINGS_NAMESPACE, read_shared
from knarr.ctl.local.membership.discovery import DiscoveredCluster, Refused
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.addresses import interface_of, reachable, source_for
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import SERVING, components
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.resolution import check, node_address, node_name_of
from knarr.ctl.local.state.setting_fields import flag
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.rpc.tls import default_context
from knarr.storage.files import replace_file


@dataclass(frozen=True)
class _NodeLogin:
    """The joining node's key and client certificate, and an API client that uses them."""

    key: ec.EllipticCurvePrivateKey
    certificate: bytes
    api: discovery.ClusterApi


@cli.command()
@flag("node_name")
@flag(
    "node_ip", help="IP address at which other hosts reach this host; default: the address used to reach the cluster."
)
@flag("port_offset", default=0, help="Add N to every port of this host.")
@cluster_kubeconfig.options
@survive_hangup()
@as_root("ctl join", begins=True)
@spinner("Joining the cluster")
def join(
    context: Context,
    node_name: str | None,
    node_ip: str | None,
    port_offset: int,
    kubeconfig: bool | None = None,
    keep_context: bool | None = None,
    address: str = cli.argument(),
    token: str = cli.option(
        "--token", required=True, metavar="TOKEN", help="Token from 'ctl token create' on a control plane."
    ),
    ca_hash: str = cli.option(
        "--ca-hash",
        "--discovery-token-ca-cert-hash",
        required=True,
        metavar="HASH",
        help="Hash of the cluster's CA, as printed by 'ctl token create'.",
    ),
    control_plane: bool = cli.option("--control-plane", help="Join as a control plane, with a copy of the store."),
    certificate_key: str | None = cli.option(
        "--certificate-key",
        metavar="KEY",
        help="Key from 'ctl token create --control-plane' that decrypts the cluster's keys.",
    ),
    again: bool = cli.option(
        "--again", help="Rejoin a host that was in the cluster before, keeping its volumes and images."
    ),
) -> None:
    """Join this host to the cluster at ADDRESS as a node. 'ctl token create' there prints the whole command.

    To join a cluster that was set up by kubeadm, run the command that 'kubeadm token create --print-join-command'
    prints there, with 'ctl' in place of 'kubeadm'.

    With three control planes ('ctl token create --control-plane'), the cluster survives the loss of any one.

    A failed join is rolled back. 'ctl leave' undoes a join; 'ctl up' starts the node again after 'ctl down'.
    """
    started = time.monotonic()
    layout = context.layout
    require_namespaces(layout, "ctl join")
    before: Settings | None = None
    if layout.settings.exists():
        before = read_settings(layout)
        node_name = node_name or before.node_name
        port_offset = port_offset or before.port_offset
    if before and not (again and (before.joined or before.members)):
        raise LocalClusterError(_already_joined_message(before))
    if (parsed := jointokens.parse(token)) is None:
        raise LocalClusterError("that is not a valid token: copy the whole command that 'ctl token create' prints")
    name = node_name or node_name_of(os.uname().nodename)
    cluster = discovery.find(address, parsed, ca_hash)
    local = Settings(node_name=name, node_ip=node_ip or _address_for(cluster.api.host), port_offset=port_offset)
    local = replace(local, card=interface_of(local.node_ip))
    published: kubeadm.KubeadmConfig | None = None
    if shared := _fetch_shared_settings(cluster, local):
        settings = check(shared)
    else:
        published = kubeadm.fetch_config(cluster.api)
        settings = check(kubeadm.settings_of(local, cluster.server, published))
    if control_plane and published:
        raise LocalClusterError(
            "this host can join a cluster that does not run knarr only as a node: omit --control-plane"
        )
    if control_plane:
        settings.control_plane.require_replicas()
    if runtime := external_runtime.choose_runtime(layout, context.runtime_flag):
        external_runtime.check(runtime)
        settings = replace(settings, runtime=runtime)
    bundle = controlplane.fetch(cluster, parsed, certificate_key) if control_plane else None
    if shared:
        _check_network(settings, needs_store=bundle is not None and not bundle.settings.get("store"))
    if bundle is not None:
        settings = controlplane.settings_of(settings, bundle)
    joining = LocalCluster(layout, settings)
    operation = unfinished.REJOIN if before else unfinished.JOIN
    supervisor_client.interrupt(layout)
    with firewall_warnings(layout), exclusive(layout), unfinished.recorded(layout.state_dir, operation):
        if (read_settings(layout) if layout.settings.exists() else None) != before:
            raise LocalClusterError(f"another command has just changed {layout.state_dir}: run this command again")
        _check_name_is_free(cluster, settings)
        # Log in as the node, because a bootstrap token is not allowed to list the nodes.
        login = _log_in(cluster, nodes(settings)[0].name)
        if shared:
            running_release.check_other_hosts(login.api)
        if before:
            _reset_membership(layout)
        check_available(components(joining))
        write_settings(layout, settings)  # first, because the rollback reads them to find what to remove
        try:
            if bundle is None:
                _get_certificates(joining, cluster, login, published)
            else:
                controlplane.add_member(joining, bundle)
            bring_up(joining, cli.inform)
        except BaseException:
            if bundle is not None:
                controlplane.roll_back_join(joining)
            with suppress(LocalClusterError, OSError):
                bring_down(layout, lambda line: None, keep=bool(before))
            if not before:
                purge_state(layout)
            raise
        cli.inform(f"joined in {time.monotonic() - started:.1f} s; node {name} is Ready")
        if bundle is not None:
            for line in cluster_kubeconfig.add_cluster(joining, kubeconfig, keep_context):
                cli.inform(line)
            cli.inform(controlplane.describe_fault_tolerance(joining))
    if published:
        for line in kubeadm.next_steps(published):
            cli.inform(line)


def _already_joined_message(before: Settings) -> str:
    """Return the error message for a host that cannot join because it already belongs to a cluster."""
    if before.is_founding_host:
        return (
            "this host has a cluster: choose another --state-dir, or remove that cluster with all its objects, "
            "volumes and images ('ctl down --purge')"
        )
    cluster = f"the cluster of {before.joined}" if before.joined else "a cluster"
    return f"this host has joined {cluster}: add --again, or run 'ctl leave' first, or choose another --state-dir"


def _address_for(server: str) -> str:
    """Return the local IP used to reach ``server``, or the host's main address if ``server`` is on loopback."""
    address = source_for(server)
    return node_address() if ip_address(address).is_loopback else address


def _check_network(node: Settings, needs_store: bool) -> None:
    """Raise LocalClusterError if the control planes are unreachable, or the node IP is in the load balancer range."""
    if node.lan and ip_address(node.node_ip) in ip_network(node.lan):
        raise LocalClusterError(
            f"the cluster reserves {node.lan} for load balancers: this host needs an address outside that range"
        )
    servers = node.joined.split(",")
    if not (running := reachable(servers)):
        raise LocalClusterError(
            f"the gRPC API does not respond at {' or '.join(servers)}: open this port in the firewall"
        )
    peers = [peer_of(server).removeprefix("https://") for server in running] if needs_store else []
    if closed := sorted({*peers} - {*reachable(peers)}):
        raise LocalClusterError(f"the store does not respond at {' and '.join(closed)}: open this port in the firewall")


def _reset_membership(layout: Layout) -> None:
    """Stop this host's components, and move its keys and its copy of the store aside. Raises LocalClusterError."""
    bring_down(layout, cli.inform)
    try:
        set_aside(layout.state_dir / "store")
        set_aside(layout.pki)
        layout.servers.unlink(missing_ok=True)
        layout.lan.unlink(missing_ok=True)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err


def _fetch_shared_settings(cluster: DiscoveredCluster, local: Settings) -> Settings | None:
    """Return ``local`` merged with the cluster-wide settings, or None if the cluster does not run knarr.

    Raises LocalClusterError.
    """
    path = f"/api/v1/namespaces/{SETTINGS_NAMESPACE}/configmaps/{SETTINGS}"
    try:
        return read_shared(local, cluster.api.call("GET", path)["data"])
    except Refused as err:
        if err.code in (403, 404):  # without a role, Kubernetes does not reveal whether the object exists
            return None
        raise
    except (KeyError, ValueError, TypeError) as err:
        raise LocalClusterError(
            f"the cluster's settings cannot be read: does it run another version of knarr? ({err})"
        ) from err


def _check_name_is_free(cluster: DiscoveredCluster, settings: Settings) -> None:
    """Raise LocalClusterError if the cluster has a node of this name."""
    try:
        cluster.api.call("GET", f"/api/v1/nodes/{settings.node_name}")
    except Refused as err:
        if err.code == 404:
            return
        raise
    program = "kubectl" if settings.is_guest else "ctl"
    raise LocalClusterError(
        f"the cluster already has a node {settings.node_name}: choose another --node-name, "
        f"or delete it there with '{program} delete node {settings.node_name}' if it belongs to this host"
    )


def _log_in(cluster: DiscoveredCluster, node_name: str) -> _NodeLogin:
    """Get a client certificate for the node, without storing it on this host. Raises LocalClusterError, OSError."""
    key = nodecertificates.generate_key()
    certificate = discovery.certificate(cluster.api, nodecertificates.CLIENT, key, node_name)
    tls = default_context(cadata=cluster.ca.decode())
    with tempfile.NamedTemporaryFile(buffering=0) as file:  # ssl reads keys only from files
        file.write(certificate + nodecertificates.to_pem(key))
        tls.load_cert_chain(file.name)
    return _NodeLogin(key, certificate, discovery.ClusterApi(cluster.api.host, cluster.api.port, tls))


def _get_certificates(
    local: LocalCluster, cluster: DiscoveredCluster, login: _NodeLogin, published: kubeadm.KubeadmConfig | None
) -> None:
    """Get and store the certificates of this node. Raises LocalClusterError, NotWritable."""
    layout = local.layout
    node = nodes(local.settings)[0]
    serving_key = nodecertificates.generate_key()
    try:
        layout.pki.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write(layout, "ca.crt", cluster.ca)
        _write_pair(layout, node.kubelet, login.key, login.certificate)
        for suffix in ("crt", "key"):  # commands on this host have the permissions of its node
            (layout.pki / f"admin.{suffix}").symlink_to(f"{node.kubelet}.{suffix}")
        if published is not None:
            if local.settings.proxy:
                kubeadm.check_permissions(login.api)
            served = kubeadm.serving_certificate(local.settings, serving_key, published)
            _write_pair(layout, SERVING, serving_key, served)
            _write(layout, "ca.crt", cluster.ca + served)  # commands on this host verify the kubelet's certificate
            return
        hosts = (node.name, node.ip)
        served = discovery.certificate(login.api, nodecertificates.SERVING, serving_key, node.name, hosts)
        _write_pair(layout, SERVING, serving_key, served)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err


def _write_pair(layout: Layout, name: str, key: ec.EllipticCurvePrivateKey, cert: bytes) -> None:
    _write(layout, f"{name}.key", nodecertificates.to_pem(key))
    _write(layout, f"{name}.crt", cert)


def _write(layout: Layout, name: str, content: bytes) -> None:
    replace_file(layout.pki / name, content, 0o600, shared=True)
