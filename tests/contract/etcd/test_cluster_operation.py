"""Operating several members: cluster-wide authentication, and metrics about peers."""

import urllib.request
from collections.abc import Callable
from itertools import groupby

import grpc
import pytest
from etcd_members import Cluster, Process
from support.waiting import until

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc

pytestmark = pytest.mark.timeout(180)


def fetch_metrics(url: str) -> dict[str, float]:
    with urllib.request.urlopen(f"{url}/metrics", timeout=20) as response:
        lines = response.read().decode().splitlines()
    metrics = [name for name, _ in groupby(line.split("{")[0] for line in lines if "{" in line)]
    assert len(metrics) == len(set(metrics)), "the lines of a metric belong together"
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


def member_id(member: Process) -> str:
    status = until(member.status, f"{member.name} to respond")
    return f"{status.header.member_id:x}"


def refuses(member: Process) -> bool:
    """Whether the member is serving and rejects unauthenticated clients."""
    with grpc.insecure_channel(member.address) as channel:
        try:
            rpc.MaintenanceStub(channel).Status(pb.StatusRequest(), timeout=5)
        except grpc.RpcError as err:
            return "user name is empty" in str(err)
    return False


def is_known(channel: grpc.Channel, token: str) -> bool:
    try:
        rpc.KVStub(channel).Range(pb.RangeRequest(key=b"at"), metadata=[("token", token)], timeout=20)
    except grpc.RpcError as err:
        assert "invalid auth token" in str(err)
        return False
    return True


def test_users_and_roles_apply_on_every_member(cluster: Cluster, ctl: Callable[..., str]) -> None:
    one, two, three = (member.address for member in cluster.members.values())
    leader = cluster.await_leader()  # later this requires authentication
    ctl(one, "user", "add", "root:secret")
    ctl(two, "user", "add", "ann:secret")
    ctl(three, "role", "add", "notes")
    ctl(one, "role", "grant-permission", "--prefix=true", "notes", "readwrite", "notes/")
    ctl(two, "user", "grant-role", "ann", "notes")
    ctl(three, "user", "grant-role", "root", "root")
    ctl(one, "auth", "enable")
    as_root = ("--user", "root:secret")
    as_ann = ("--user", "ann:secret")
    for address in (one, two, three):  # a login is valid on whichever member gets the next request
        assert "user name is empty" in ctl(address, "get", "notes/", ok=False)
        ctl(address, *as_ann, "put", "notes/1", address)
        assert ctl(address, *as_ann, "get", "notes/1", "--print-value-only").strip() == address
        assert "permission denied" in ctl(address, *as_ann, "put", "other", "1", ok=False)
        assert "authentication failed" in ctl(address, "--user", "ann:wrong", "get", "notes/", ok=False)
    ctl(f"{one},{two},{three}", *as_ann, "put", "notes/1", "anywhere")
    leader.kill()  # and under the next leader
    other = cluster.alive()[0]
    ctl(other.address, *as_ann, "put", "notes/2", "after")
    assert "permission denied" in ctl(other.address, *as_ann, "get", "other", ok=False)
    ctl(other.address, *as_root, "user", "revoke-role", "ann", "notes")
    leader.start(cluster.initial)
    until(lambda: refuses(leader), "it serves again")
    assert "permission denied" in ctl(leader.address, *as_ann, "get", "notes/1", ok=False)
    ctl(leader.address, *as_root, "auth", "disable")
    assert ctl(one, "get", "notes/2", "--print-value-only").strip() == "after"


def test_a_token_from_one_member_is_valid_on_the_others(cluster: Cluster, ctl: Callable[..., str]) -> None:
    ctl(cluster.endpoints, "user", "add", "root:secret")
    ctl(cluster.endpoints, "user", "grant-role", "root", "root")
    ctl(cluster.endpoints, "auth", "enable")
    first, *others = cluster.members.values()
    with grpc.insecure_channel(first.address) as channel:
        login = pb.AuthenticateRequest(name="root", password="secret")
        token = rpc.AuthStub(channel).Authenticate(login, timeout=20).token
    for member in others:
        with grpc.insecure_channel(member.address) as channel:
            put = pb.PutRequest(key=b"at", value=member.name.encode())
            until(lambda: is_known(channel, token), "the login is applied there too")
            rpc.KVStub(channel).Put(put, metadata=[("token", token)], timeout=20)
            with pytest.raises(grpc.RpcError, match="invalid auth token"):
                rpc.KVStub(channel).Put(put, metadata=[("token", "made.up")], timeout=20)


def test_metrics_report_leader_and_peers(new_cluster: Callable[..., Cluster], start_port: Callable[[], int]) -> None:
    cluster = new_cluster()
    urls = {}
    for name in ("m1", "m2", "m3"):
        cluster.add(name)
        urls[name] = f"http://127.0.0.1:{start_port()}"
    for name, member in cluster.members.items():
        member.start(cluster.initial, "new", "--listen-metrics-urls", urls[name])
    leader = cluster.await_leader()
    with grpc.insecure_channel(leader.address) as channel:
        # First, because ``await_equal`` compares revisions, and a grant creates none.
        rpc.LeaseStub(channel).LeaseGrant(pb.LeaseGrantRequest(TTL=600), timeout=20)
        for number in range(20):
            rpc.KVStub(channel).Put(pb.PutRequest(key=b"k%d" % number, value=bytes(1000)), timeout=20)
    cluster.await_equal()
    ids = {name: member_id(member) for name, member in cluster.members.items()}
    for name in cluster.members:
        metrics = fetch_metrics(urls[name])
        leads = name == leader.name
        assert metrics[f'etcd_server_id{{server_id="{ids[name]}"}}'] == 1
        assert (metrics["etcd_server_has_leader"], metrics["etcd_server_is_leader"]) == (1, leads)
        assert metrics["etcd_server_is_learner"] == 0 and metrics["etcd_server_leader_changes_seen_total"] >= 1
        assert metrics["etcd_debugging_mvcc_current_revision"] == 21 and metrics["etcd_debugging_lease_total"] == 1
        assert 0 < metrics["etcd_server_proposals_applied_total"] <= metrics["etcd_server_proposals_committed_total"]
        for other in cluster.members.keys() - {name}:
            assert metrics[f'etcd_network_active_peers{{Local="{ids[name]}",Remote="{ids[other]}"}}'] == 1
            sent = metrics[f'etcd_network_peer_sent_bytes_total{{To="{ids[other]}"}}']
            received = metrics[f'etcd_network_peer_received_bytes_total{{From="{ids[other]}"}}']
            assert sent > (20_000 if leads else -1) and received > (20_000 if other == leader.name else -1)
    gone = next(name for name in cluster.members if name != leader.name)
    cluster.members[gone].kill()
    lost = f'etcd_network_active_peers{{Local="{ids[leader.name]}",Remote="{ids[gone]}"}}'
    until(lambda: fetch_metrics(urls[leader.name])[lost] == 0, "the leader tells that a member is away")
