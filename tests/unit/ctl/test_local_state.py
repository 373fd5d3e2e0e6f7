"""Layout, settings, certificates and component flags, without starting anything."""

import json
import socket
import stat
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path
from subprocess import PIPE

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from knarr.ctl.admin.down import purge_state
from knarr.ctl.client.context import DEFAULT_STATE_DIR, RUNTIME_SOCKET
from knarr.ctl.local.host.converge import prepare
from knarr.ctl.local.host.port_offset import free_offset, release_offset
from knarr.ctl.local.state import components as parts
from knarr.ctl.local.state import reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.pki import ensure_key, ensure_pki, find_exposed_keys, identities, protect
from knarr.ctl.local.state.resolution import check, free_network, node_name_of, resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings

OFFSETS = range(11_000, 23_000, 200)
SETTINGS = Settings(node_name="node-1", node_ip="192.0.2.7")


def certificate(directory: Path, name: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((directory / f"{name}.crt").read_bytes())


def attribute(cert: x509.Certificate, oid: x509.ObjectIdentifier) -> list[str | bytes]:
    return [entry.value for entry in cert.subject.get_attributes_for_oid(oid)]


# --- layout and settings -------------------------------------------------------------------------------------------


def test_the_default_cluster_keeps_its_sockets_in_run() -> None:
    assert Layout(Path(DEFAULT_STATE_DIR)).runtime_endpoint == f"unix://{RUNTIME_SOCKET}"


def test_any_other_cluster_lives_below_its_directory() -> None:
    layout = Layout(Path("/tmp/x"))
    assert layout.runtime_endpoint == "unix:///tmp/x/run/cri.sock"
    assert layout.log("store") == Path("/tmp/x/logs/store.log")


def test_settings_round_trip(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, SETTINGS)
    assert read_settings(layout) == SETTINGS


def test_an_earlier_version_can_read_what_a_later_one_wrote(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, replace(SETTINGS, history="24h"))
    written = json.loads(layout.settings.read_text())
    assert written["history"] == "24h" and "hollow" not in written  # unknown to earlier versions
    layout.settings.write_text(json.dumps({**written, "of-later": 1}))
    assert read_settings(layout) == replace(SETTINGS, history="24h")


def test_damaged_settings_are_reported(tmp_path: Path) -> None:
    (tmp_path / "up.json").write_text("{")
    with pytest.raises(LocalClusterError, match="damaged"):
        read_settings(Layout(tmp_path))


def test_a_cluster_that_was_never_up_is_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalClusterError, match="ctl up"):
        read_settings(Layout(tmp_path))


def test_the_files_of_containers_are_for_root_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = Layout(tmp_path)
    layout.kubelet.mkdir(mode=0o755)  # as an earlier version left it
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    prepare(LocalCluster(layout, SETTINGS))
    for directory in (layout.kubelet, layout.containers, layout.volumes):
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700


def test_purge_refuses_a_directory_without_a_cluster(tmp_path: Path) -> None:
    (tmp_path / "thesis").write_text("years of work")
    (tmp_path / "lock").touch()  # a refused command leaves this
    with pytest.raises(LocalClusterError, match="nothing was removed"):
        purge_state(Layout(tmp_path))
    assert (tmp_path / "thesis").exists()


def test_purge_removes_a_clusters_directory_also_when_nothing_was_started(tmp_path: Path) -> None:
    used = Layout(tmp_path / "used")
    unused = Layout(tmp_path / "unused")
    (used.state_dir / "store").mkdir(parents=True)
    write_settings(used, SETTINGS)
    unused.state_dir.mkdir()
    unused.lock.touch()
    purge_state(used)
    purge_state(unused)
    assert not list(tmp_path.iterdir())


def test_the_offset_shifts_every_port() -> None:
    shifted = replace(SETTINGS, port_offset=1000)
    assert shifted.address("apiserver") == "127.0.0.1:8443"
    assert shifted.address("kubelet") == "192.0.2.7:11250"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"node_name": "Node_1"}, "not an RFC 1123 name"),
        ({"port_offset": 60000}, "puts the apiserver on port 67443"),
        ({"port_offset": -5000}, "puts the store on port -2621"),
        ({"network": 50}, "out of range: 0 to 49"),
        ({"nodes": 0}, "out of range: 1 to 50"),
    ],
)
def test_invalid_settings_are_rejected(changes: dict[str, object], message: str) -> None:
    with pytest.raises(LocalClusterError) as caught:
        check(replace(SETTINGS, **changes))  # type: ignore[arg-type]
    assert message in str(caught.value)


def test_clusters_on_one_host_have_separate_networks() -> None:
    clusters = [replace(SETTINGS, network=number) for number in range(10)]
    for name in ("bridge", "pod_cidr", "service_cidr", "load_balancer_cidr"):
        assert len({getattr(settings, name) for settings in clusters}) == 10


def test_two_clusters_that_start_at_once_get_a_network_each() -> None:
    def nobody(bridge: str) -> bool:
        return False

    code = "from knarr.ctl.local.state.resolution import free_network\n"
    code += "print(free_network(lambda bridge: False), flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=PIPE, stdout=PIPE, text=True) as other:
        assert other.stdin and other.stdout
        theirs = int(other.stdout.readline())
        own = free_network(nobody)
        assert own != theirs and free_network(nobody) == own
        other.stdin.write("\n")


def test_a_process_closes_its_reservations_before_it_exits(tmp_path: Path) -> None:
    code = """
from pathlib import Path
from knarr.ctl.local.host.port_offset import free_offset
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import free_network
free_network(lambda bridge: False, networks=range(40, 50))
free_offset(Layout(Path.cwd()), range(17_000, 18_000, 100))
"""
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", code]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stderr == ""


def test_a_network_is_reserved_until_its_cluster_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "run" / "networks")
    settings = tmp_path / "up.json"
    settings.touch()
    for _ in range(2):
        reservations.reserve("knarr3", settings)
    assert [reservations.is_reserved(bridge) for bridge in ("knarr2", "knarr3")] == [False, True]
    settings.unlink()
    assert not reservations.is_reserved("knarr3")  # removed by hand
    reservations.release(settings)
    assert not list(reservations.TABLE.iterdir())  # the directory stays, since the machines of a lab mount on it
    reservations.release(tmp_path / "run" / "up.json")
    assert not reservations.TABLE.exists()  # unless it would keep the state directory from being removed


def test_two_clusters_that_start_at_once_get_ports_each(tmp_path: Path) -> None:
    code = (
        "import sys; from pathlib import Path; from knarr.ctl.local.state.layout import Layout; "
        "from knarr.ctl.local.host.port_offset import *;"
        "print(free_offset(Layout(Path(sys.argv[1])), range(11_000, 23_000, 200)), flush=True); input()"
    )
    with subprocess.Popen([sys.executable, "-c", code, str(tmp_path)], stdin=PIPE, stdout=PIPE, text=True) as other:
        assert other.stdin and other.stdout
        theirs = int(other.stdout.readline())
        first = free_offset(Layout(tmp_path), [theirs, *OFFSETS])
        second = free_offset(Layout(tmp_path), [theirs, first, *OFFSETS])
        assert len({theirs, first, second}) == 3
        release_offset(first)
        assert free_offset(Layout(tmp_path), [theirs, first]) == first
        release_offset(first), release_offset(second)
        with pytest.raises(LocalClusterError, match="every port offset is taken by clusters that are starting"):
            free_offset(Layout(tmp_path), [theirs])
        other.stdin.write("\n")


def test_an_offset_is_skipped_if_its_http_api_port_is_in_use(tmp_path: Path) -> None:
    first = free_offset(Layout(tmp_path), OFFSETS)
    with socket.create_server(("127.0.0.1", 6443 + first)):
        release_offset(first)
        offset = free_offset(Layout(tmp_path), [first, *OFFSETS])
    release_offset(offset)
    assert offset != first


def test_the_node_count_cannot_shrink_while_the_cluster_is_up(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, replace(SETTINGS, node_ip="127.0.0.1", nodes=3))
    assert resolve_settings(layout, nodes=1).nodes == 1
    layout.run.mkdir()
    assert resolve_settings(layout, nodes=4).nodes == 4
    with pytest.raises(LocalClusterError, match="there are 3 nodes: to have fewer take the cluster down first"):
        resolve_settings(layout, nodes=1)


def test_service_account_tokens_stay_enabled_when_the_http_api_is_disabled(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, SETTINGS)
    for rest, tokens in ((None, False), (True, True), (False, True)):
        write_settings(layout, resolve_settings(layout, rest=rest))
        flags = " ".join(parts.apiserver(LocalCluster.load(layout)).argv)
        assert ("--rest-listen" in flags, "--service-account-signing-key" in flags) == (bool(rest), tokens)


def test_without_a_network_pods_reach_the_api_at_their_bridge(tmp_path: Path) -> None:
    server = parts.apiserver(LocalCluster(Layout(tmp_path), replace(SETTINGS, node_ip="127.0.0.1", rest=True)))
    assert "--rest-listen=127.0.0.1:6443,10.244.0.1:6443" in server.argv
    assert "cri_runtime" in server.needs and "10.244.0.1:6443" not in server.listens


def test_a_host_adopts_its_address_once_it_has_a_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, replace(SETTINGS, node_ip="127.0.0.1"))
    monkeypatch.setattr("knarr.ctl.local.state.resolution.node_address", lambda: "192.0.2.9")
    assert resolve_settings(layout).node_ip == "192.0.2.9"
    layout.run.mkdir()
    assert resolve_settings(layout).node_ip == "127.0.0.1"


def test_the_first_free_network_is_taken() -> None:
    exists = {"knarr0", "knarr1"}.__contains__

    def always(bridge):
        return True

    assert free_network(exists, always, lambda bridge: False) == 2
    assert free_network(exists, always, {"knarr2", "knarr3"}.__contains__) == 4  # clusters that are down keep theirs
    assert free_network(exists, always, lambda bridge: False, [IPv4Address("10.246.0.9")]) == 3  # used by the host
    assert free_network(exists, always, lambda bridge: True) == 2  # while there are others
    with pytest.raises(LocalClusterError, match="all 50 networks are taken"):
        free_network(lambda bridge: True)


@pytest.mark.parametrize(
    ("host", "node"), [("Host.Example", "host.example"), ("my_pc", "my-pc"), ("___", "node"), ("a.", "a")]
)
def test_a_host_name_becomes_a_node_name(host: str, node: str) -> None:
    assert node_name_of(host) == node


# --- certificates --------------------------------------------------------------------------------------------------


def test_every_component_gets_the_identity_kubernetes_gives_it(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    ca = certificate(tmp_path, "ca")
    for identity in identities(SETTINGS):
        cert = certificate(tmp_path, identity.name)
        cert.verify_directly_issued_by(ca)
        assert attribute(cert, NameOID.COMMON_NAME) == [identity.user]
        assert attribute(cert, NameOID.ORGANIZATION_NAME) == ([identity.group] if identity.group else [])
    assert attribute(certificate(tmp_path, "kubelet"), NameOID.COMMON_NAME) == ["system:node:node-1"]
    assert attribute(certificate(tmp_path, "kubelet"), NameOID.ORGANIZATION_NAME) == ["system:nodes"]
    assert attribute(certificate(tmp_path, "admin"), NameOID.ORGANIZATION_NAME) == ["system:masters"]


def test_server_certificates_have_sans_and_client_certificates_cannot_serve(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    names = certificate(tmp_path, "kubelet").extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {str(ip) for ip in names.get_values_for_type(x509.IPAddress)} == {"192.0.2.7", "127.0.0.1"}
    uses = certificate(tmp_path, "admin").extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(uses) == [ExtendedKeyUsageOID.CLIENT_AUTH]


def test_keys_are_for_their_owner_only(tmp_path: Path) -> None:
    ensure_pki(tmp_path / "pki", SETTINGS)
    assert stat.S_IMODE((tmp_path / "pki").stat().st_mode) == 0o700
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "pki").iterdir()} == {0o600}


def test_keys_that_others_can_read_become_private(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    for name, mode in (("ca.key", 0o644), ("admin.key", 0o640), ("ca.crt", 0o644), (".", 0o755)):
        (tmp_path / name).chmod(mode)
    assert protect(tmp_path) == [tmp_path / "admin.key", tmp_path / "ca.key"]
    assert not find_exposed_keys(tmp_path) and stat.S_IMODE(tmp_path.stat().st_mode) == 0o700


def test_valid_certificates_and_keys_are_kept(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    ensure_pki(tmp_path, SETTINGS)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


def test_a_new_node_address_renews_only_the_certificates_that_name_it(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    before = {path.stem: path.read_bytes() for path in tmp_path.glob("*.crt")}
    ensure_pki(tmp_path, replace(SETTINGS, node_ip="192.0.2.8"))
    after = {path.stem: path.read_bytes() for path in tmp_path.glob("*.crt")}
    assert {name for name in after if after[name] != before[name]} == {"kubelet", "apiserver", "store-peer"}


def test_certificates_are_renewed_before_they_expire(tmp_path: Path) -> None:
    ensure_pki(tmp_path, SETTINGS)
    before = certificate(tmp_path, "proxy")
    ensure_pki(tmp_path, SETTINGS, now=datetime.now(UTC) + timedelta(days=340))
    assert certificate(tmp_path, "proxy") != before
    assert certificate(tmp_path, "ca").not_valid_after_utc > datetime.now(UTC) + timedelta(days=3000)


@pytest.mark.parametrize("damage", [b"", b"not a certificate"])
def test_a_corrupt_certificate_is_reissued(tmp_path: Path, damage: bytes) -> None:
    ensure_pki(tmp_path, SETTINGS)
    (tmp_path / "proxy.crt").write_bytes(damage)
    ensure_pki(tmp_path, SETTINGS)
    certificate(tmp_path, "proxy").verify_directly_issued_by(certificate(tmp_path, "ca"))


def test_a_signing_key_is_kept_unless_it_is_truncated(tmp_path: Path) -> None:
    file = tmp_path / "key"
    ensure_key(file)
    before = file.read_bytes()
    ensure_key(file)
    assert file.read_bytes() == before and stat.S_IMODE(file.stat().st_mode) == 0o600
    file.write_bytes(before[:20])
    ensure_key(file)
    assert len(file.read_bytes()) == len(before)


# --- components ----------------------------------------------------------------------------------------------------


def test_components_start_after_their_dependencies() -> None:
    started: set[str] = set()
    for component in parts.components(LocalCluster(Layout(Path("/x")), SETTINGS)):
        assert set(component.needs) <= started
        started.add(component.name)


def test_nodes_share_no_name_address_device_or_directory() -> None:
    layout = Layout(Path("/x"))
    all_nodes = nodes(replace(SETTINGS, nodes=3))
    assert [node.name for node in all_nodes] == ["node-1", "node-1-2", "node-1-3"]
    for name in ("name", "ip", "bridge", "pod_cidr", "kubelet", "runtime"):
        assert len({getattr(node, name) for node in all_nodes}) == 3, name
    assert len({node.files(layout).cgroup_root for node in all_nodes}) == 3


@pytest.mark.parametrize(("address", "has_range"), [("127.0.0.1", True), ("192.0.2.7", False)])
def test_a_restored_node_waits_for_its_range_unless_the_api_server_needs_its_bridge(address, has_range) -> None:
    settings = replace(SETTINGS, node_ip=address, restored=True)
    assert nodes(settings)[0].pod_cidr == (settings.pod_cidr if has_range else "")


def test_no_two_components_listen_on_one_address() -> None:
    listens = [
        a for component in parts.components(LocalCluster(Layout(Path("/x")), SETTINGS)) for a in component.listens
    ]
    assert len(set(listens)) == len(listens) == 9
