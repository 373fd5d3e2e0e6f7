"""Adding and removing control planes: the join bundle, removal checks, and the resulting fault tolerance."""

import ipaddress
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from knarr.control.api.security import jointokens
from knarr.ctl.local.membership import join_bundle
from knarr.ctl.local.membership.cluster_info import read_shared, write_shared
from knarr.ctl.local.membership.controlplane import fault_tolerance, removal_blocker, settings_of
from knarr.ctl.local.membership.members import api_servers, format_members
from knarr.ctl.local.state import components
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.settings import Settings
from knarr.protos.etcd.rpc_pb2 import Member
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.peerclient import Report

FIRST = Settings("a", "192.0.2.1", rest=True, tokens=True, members="a=https://192.0.2.1:2380")
BUNDLE = join_bundle.JoinBundle(
    {"ca.key": b"secret"}, ["a=https://192.0.2.1:2380"], {"encrypt": True, "node_grace_s": 20.0}
)


def member(name: str, is_learner: bool = False) -> Member:
    number = ord(name) - ord("a") + 1
    return Member(ID=number, name=name, peerURLs=[f"https://192.0.2.{number}:2380"], isLearner=is_learner)


def reports(*responding: str, of: str = "abc", leader: int = 1) -> list[Report]:
    return [Report(member(name), f"https://{name}" if name in responding else "", leader) for name in of]


def test_only_the_key_in_the_join_command_decrypts_the_bundle() -> None:
    key = join_bundle.new_key()
    sealed = join_bundle.seal(BUNDLE, key)
    assert join_bundle.unseal(sealed, key) == BUNDLE
    assert b"secret" not in sealed and b"192.0.2.1" not in sealed
    for wrong in (join_bundle.new_key(), "abc", "no hexadecimal number"):
        with pytest.raises(ValueError):
            join_bundle.unseal(sealed, wrong)


def test_the_bundle_is_readable_with_one_token_and_is_deleted_with_it() -> None:
    token = jointokens.Token("abcdef", "0123456789abcdef")
    owner = core.Secret(metadata={"name": "bootstrap-token-abcdef", "uid": "1"})
    secret, role, binding = join_bundle.objects(b"sealed", token, owner)
    assert {obj.metadata.ownerReferences[0].uid for obj in (secret, role, binding)} == {"1"}
    assert join_bundle.path_of(token).endswith(f"/{secret.metadata.name}")
    assert [*role.rules[0].resourceNames] == [secret.metadata.name] and [*role.rules[0].verbs] == ["get"]
    assert [subject.name for subject in binding.subjects] == ["system:bootstrap:abcdef"]


def test_a_joining_control_plane_gets_its_pod_cidr_from_the_cluster(tmp_path: Path) -> None:
    joining = Settings("b", "192.0.2.2", joined="192.0.2.1:7443", lan="192.0.2.240/28")
    settings = settings_of(joining, BUNDLE)
    assert settings.members == "a=https://192.0.2.1:2380,b=https://192.0.2.2:2380"
    assert (settings.encrypt, settings.node_grace_s) == (True, 20)
    assert settings.rest and settings.tokens and not settings.joined and settings.lan
    assert nodes(settings)[0].pod_cidr == "" != nodes(FIRST)[0].pod_cidr
    names = [component.name for component in components.components(LocalCluster(Layout(tmp_path), settings))]
    assert {"store", "apiserver", "scheduler", "controllers", "kubelet"} <= {*names} and "registry" not in names


def test_the_store_exposes_its_peer_port_only_if_it_has_peers(tmp_path: Path) -> None:
    alone = components.store(LocalCluster(Layout(tmp_path), replace(FIRST, members="")))
    assert alone.listens == ["127.0.0.1:2379", "127.0.0.1:2380"] and "--name=default" in alone.argv
    one_of_several = components.store(LocalCluster(Layout(tmp_path), FIRST))
    assert one_of_several.listens == ["127.0.0.1:2379", "192.0.2.1:2380"] and "--name=a" in one_of_several.argv


def test_members_of_the_store_trust_no_certificate_of_a_node(tmp_path: Path) -> None:
    ensure_pki(tmp_path, FIRST)
    authority, cluster_ca, own = (
        x509.load_pem_x509_certificate((tmp_path / f"{name}.crt").read_bytes())
        for name in ("store-ca", "ca", "store-peer")
    )
    own.verify_directly_issued_by(authority)
    assert authority.public_key() != cluster_ca.public_key()
    hosts = own.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert ipaddress.ip_address("192.0.2.1") in hosts.get_values_for_type(x509.IPAddress)
    assert (
        f"--peer-trusted-ca-file={tmp_path}/pki/store-ca.crt"
        in components.store(LocalCluster(Layout(tmp_path), FIRST)).argv
    )


def test_every_host_learns_the_api_servers_of_all_members() -> None:
    members = [member("a"), member("b"), member("c", is_learner=True)]
    members[1].peerURLs[:] = ["https://[2001:db8::2]:11380"]  # with a --port-offset of 9000
    servers = api_servers(members)
    assert servers == ["192.0.2.1:7443", "[2001:db8::2]:16443"]
    assert format_members(members[:1]) == "a=https://192.0.2.1:2380"
    data = write_shared(FIRST, ",".join(servers))
    assert data["apiservers"] == "192.0.2.1:7443\n[2001:db8::2]:16443\n"
    assert read_shared(Settings("b", "192.0.2.2"), data).joined == ",".join(servers)


@pytest.mark.parametrize(
    ("known", "why"),
    [
        (reports("a", "b", "c"), ""),
        (reports("a", "b", "c", of="abcd"), ""),
        (reports("a", "c", of="ac"), ""),
        (reports("a", "b"), "from c: start the hosts that are down, or, if one is permanently lost, run 'ctl delete"),
        (reports("a", leader=0), "has no leader, because b and c cannot be reached"),
        (reports("a", of="a"), "it is the last control plane: 'ctl down --purge' removes"),
        (reports("b", of="bc", leader=2), ""),  # its member is gone already
    ],
)
def test_a_control_plane_is_removed_only_if_quorum_is_preserved(known: list[Report], why: str) -> None:
    message = removal_blocker(known, "a")
    assert why in message and bool(why) == bool(message)


def test_the_advice_states_the_fault_tolerance() -> None:
    assert "join two more" in fault_tolerance(1)
    assert "needs both" in fault_tolerance(2)
    assert "the loss of any one" in fault_tolerance(3) and "the loss of any one" in fault_tolerance(4)
    assert "the loss of any 2" in fault_tolerance(5)
