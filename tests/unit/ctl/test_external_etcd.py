"""``ctl up --store-endpoints``: the accepted flags and etcd clusters, and the errors for all others."""

import asyncio
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.reservations import free_port
from support.stores import store_command

from knarr.ctl.local.external_etcd import connection, flags, ownership, transfer
from knarr.ctl.local.membership.controlplane import fault_tolerance_on_etcd, settings_of
from knarr.ctl.local.membership.controlplane import removal_blocker as leaving
from knarr.ctl.local.membership.join_bundle import JoinBundle, shared
from knarr.ctl.local.membership.overview import Machine, Member, advice, rows
from knarr.ctl.local.state import components
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.options import endpoints, key_prefix
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.resolution import check
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.processes.child import Child
from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.protos.etcd.kv_pb2 import KeyValue

URL = "https://192.0.2.7:2379"
ETCD = Settings("a", "192.0.2.1", rest=True, tokens=True, store=URL)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("https://a:2379, https://b", "https://a:2379,https://b:2379"),
        ("http://[::1]:1/,http://[::1]:1", "http://[::1]:1"),
    ],
)
def test_endpoints_get_their_ports(text: str, expected: str) -> None:
    assert endpoints(text) == expected


@pytest.mark.parametrize("text", ["a:2379", "", "https://a,http://b", "https://a/v3", "ftp://a", "https://a:x"])
def test_an_invalid_list_of_endpoints_is_refused(text: str) -> None:
    with pytest.raises(ValueError):
        endpoints(text)


@pytest.mark.parametrize("text", ["knarr", "/", "/knarr/", "/registry", "/registry/a"])
def test_a_prefix_that_would_mix_keys_is_refused(text: str) -> None:
    with pytest.raises(ValueError):
        key_prefix(text)
    assert key_prefix("/knarr") == "/knarr"


def test_a_cluster_does_not_change_its_store_silently(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    flags.check_choice(layout, URL)
    write_settings(layout, replace(ETCD, store=""))
    flags.check_choice(layout, URL)  # only 'ctl image' was used here
    (tmp_path / "store").mkdir()
    with pytest.raises(LocalClusterError, match="'ctl backup restore FILE --store-endpoints"):
        flags.check_choice(layout, URL)
    write_settings(layout, Settings("a", "192.0.2.1", joined="192.0.2.9:7443"))
    with pytest.raises(LocalClusterError, match="this host is a node of the cluster of"):
        flags.check_choice(layout, URL)
    with pytest.raises(LocalClusterError, match="is for an external etcd cluster"):
        check(replace(ETCD, store="", store_prefix="/a"))


def test_no_store_runs_and_the_api_server_gets_the_files_for_etcd(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    argv = {
        component.name: component.argv
        for component in components.components(LocalCluster(layout, replace(ETCD, store_prefix="/a")))
    }
    assert "store" not in argv
    assert {f"--store-endpoints={URL}", f"--store-cafile={layout.pki}/etcd-ca.crt", "--store-prefix=/a"} <= {
        *argv["apiserver"]
    }
    plain = components.apiserver(LocalCluster(layout, replace(ETCD, store="http://192.0.2.7:2379"))).argv
    assert not any(word.startswith("--store-") and "file=" in word for word in plain)


def test_tls_files_must_match_the_url_scheme(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("x")
    plain = replace(ETCD, store="http://192.0.2.7:2379")
    for settings, files, message in (
        (plain, flags.Files(ca=file), "are for URLs with https://"),
        (ETCD, flags.Files(), "needs --store-ca"),
        (ETCD, flags.Files(ca=file, key=file), "specified together"),
        (ETCD, flags.Files(ca=tmp_path / "none"), "cannot read .*none: No such file"),
    ):
        with pytest.raises(LocalClusterError, match=message):
            flags.install_tls_files(tmp_path / "pki", settings, files)
    flags.install_tls_files(tmp_path / "pki", ETCD, flags.Files(ca=file))
    assert {path.name for path in (tmp_path / "pki").iterdir()} == {"etcd-ca.crt", "etcd.crt", "etcd.key"}


@pytest.mark.parametrize(
    ("marked", "count", "was_up", "why"),
    [
        ("", 0, False, ""),
        ("sha256:own a", 7, True, ""),
        ("sha256:other b", 7, False, "another knarr cluster, which was created on b"),
        ("", 7, False, "objects of another application, below /registry/: choose another --store-prefix"),
        ("", 0, True, "has none of this cluster's objects"),
    ],
)
def test_a_prefix_owned_by_another_cluster_or_application_is_a_conflict(
    marked: str, count: int, was_up: bool, why: str
) -> None:
    conflict = ownership.ownership_conflict(ETCD, marked, count, "sha256:own", was_up)
    assert why in conflict and bool(why) == bool(conflict)


def test_a_transaction_is_no_larger_than_etcd_accepts() -> None:
    objects = [(b"%d" % number, bytes(size)) for number, size in enumerate([1] * 250 + [700_000] * 3 + [2_000_000])]
    parts = transfer.batches(objects)
    assert [item for part in parts for item in part] == objects
    assert [len(part) for part in parts] == [100, 100, 51, 1, 1, 1]
    assert transfer.batches([]) == []


def test_a_copy_omits_leased_journal_and_unrelated_keys() -> None:
    keys = {b"/registry/pods/a": 0, b"/registry/events/a": 7, b"/registry/.journal/1": 0, b"/other": 0}
    assert [key for key, lease in keys.items() if transfer.is_copied(KeyValue(key=key, lease=lease))] == [
        b"/registry/pods/a"
    ]


def test_an_additional_control_plane_uses_the_same_etcd() -> None:
    joining = Settings("b", "192.0.2.2", joined="192.0.2.1:7443")
    joined = settings_of(
        joining, JoinBundle({}, ["a=https://192.0.2.1:2380"], shared(replace(ETCD, store_prefix="/a")))
    )
    assert (joined.store, joined.store_prefix, joined.has_members, joined.is_founding_host) == (URL, "/a", False, False)
    assert leaving([], "b", has_external_store=True).startswith("it is the last control plane")
    assert "the loss of any one, as long as etcd is available" in fault_tolerance_on_etcd(2)


def test_control_planes_on_etcd_do_not_depend_on_each_other() -> None:
    planes = [Machine("192.0.2.1", None, True, Member(0, 5, 1, 1), "a"), Machine("192.0.2.2", None, True, None, "b")]
    assert [row[7] for row in rows(planes, 0)] == ["etcd", "no response"]
    assert [sentence.partition(":")[0] for sentence in advice(planes)] == ["b does not respond"]
    leaderless = [replace(planes[0], member=Member(0, 0, 1, 1))]
    assert [sentence.partition(",")[0] for sentence in advice(leaderless)] == ["etcd has no leader"]


class Old(rpc.MaintenanceServicer):
    """An etcd version that Debian no longer ships."""

    def Status(self, request: Any, context: Any) -> pb.StatusResponse:
        return pb.StatusResponse(version="3.3.27")


@pytest.fixture
def old_etcd() -> Iterator[str]:
    from concurrent.futures import ThreadPoolExecutor

    server = grpc.server(ThreadPoolExecutor(2))
    port = free_port()
    rpc.add_MaintenanceServicer_to_server(Old(), server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    yield f"http://127.0.0.1:{port}"
    server.stop(None).wait()


def test_an_outdated_or_unreachable_etcd_is_reported(old_etcd: str, tmp_path: Path) -> None:
    with pytest.raises(LocalClusterError, match=r"is etcd 3\.3\.27, and knarr needs 3\.4"):
        asyncio.run(connection.member_statuses(LocalCluster(Layout(tmp_path), replace(ETCD, store=old_etcd))))
    unreachable = replace(ETCD, store=f"http://127.0.0.1:{free_port()}")
    with pytest.raises(connection.EtcdUnavailable, match="Connection refused"):
        asyncio.run(connection.member_statuses(LocalCluster(Layout(tmp_path), unreachable)))


async def test_a_repeated_restore_replaces_objects_only_until_a_cluster_has_started(tmp_path: Path) -> None:
    port = free_port()
    cluster = LocalCluster(Layout(tmp_path), replace(ETCD, store=f"http://127.0.0.1:{port}"))
    ensure_pki(cluster.layout.pki, cluster.settings)
    store = Child(store_command(tmp_path / "etcd", port, free_port()), stderr=subprocess.DEVNULL)

    async def has_objects_after_discarding() -> bool:
        await ownership.discard_restore(cluster, "host:/state")
        async with connection.client(cluster) as etcd:
            return bool((await etcd.range(ownership.OWNER_KEY)).kvs)

    try:
        await ownership.claim(cluster, restorer="host:/state")
        assert not await has_objects_after_discarding()
        await ownership.claim(cluster, restorer="host:/state")
        await ownership.claim(cluster)
        assert await has_objects_after_discarding()
    finally:
        store.kill()
        store.wait()
