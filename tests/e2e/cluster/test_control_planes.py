"""A cluster with three control plane hosts survives the loss of any one, including the first."""

import json
import re
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
from support.machines import Machine, Machines
from support.traffic import start_writing, stop_writing, stored
from support.waiting import until

from knarr.ctl.local.state.layout import STORE_CLIENT, Layout

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(900)]

WEB = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 1}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 1}
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway,
         labelSelector: {matchLabels: {app: web}}}
      containers:
      - {name: web, image: "web.invalid/busybox:host", imagePullPolicy: IfNotPresent, command: [busybox, sleep, "9999"]}
"""


@pytest.fixture(scope="module")
def machines() -> Iterator[list[Machine]]:
    with Machines(3) as group:
        group[0].ctl("up", "--node-monitor-grace-period", "20s")
        yield group


def join_args(machine: Machine) -> list[str]:
    """Return the arguments of the command that joins another control plane."""
    return machine.ctl("token", "create", "--control-plane").split()[1:]


@pytest.fixture
def planes(machines: list[Machine]) -> list[Machine]:
    """The hosts, joined as control planes even if the test of that is not selected."""
    first, *others = machines
    for machine in others:
        if not machine.state_dir.exists():
            machine.ctl(*join_args(first))
    return machines


def backup_of(machines: list[Machine]) -> str:
    return str(machines[0].state_dir.parents[1] / "backup.tar")


def call_store(machine: Machine, method: str, **request: str) -> dict[str, Any]:
    """Call a maintenance method of the host's own store member. Returns the response or the error."""
    tls = Layout(machine.state_dir).tls(STORE_CLIENT)
    login = ("--cacert", str(tls.ca), "--cert", str(tls.cert), "--key", str(tls.key))
    url = f"https://127.0.0.1:2379/v3/maintenance/{method}"
    return json.loads(machine.run("curl", "--silent", *login, "--data", json.dumps(request), url).stdout)


def make_leader(target: Machine, *others: Machine) -> None:
    """Transfer the store's leadership to ``target``. On a busy host, a leader may lose it at any time."""

    def leads() -> bool:
        status = call_store(target, "status")
        if status.get("leader") == (member := status["header"]["member_id"]):
            return True
        for other in others:  # only the leader accepts this
            call_store(other, "transfer-leadership", targetID=member)
        return False

    until(leads, f"{target.name} to lead")


def test_hosts_join_as_control_planes(machines: list[Machine]) -> None:
    a, b, c = machines
    args = join_args(a)
    assert "needs --certificate-key" in b.refused(*args[:-2])
    assert "does not decrypt the cluster's keys" in b.refused(*args[:-1], "0" * 64)
    plain = a.ctl("token", "create").split()[1:]
    assert "is not for control planes" in b.refused(*plain, *args[-3:])
    assert not b.state_dir.exists()
    secrets = json.loads(a.ctl("get", "secrets", "-A", "-o", "json"))
    assert "PRIVATE KEY" not in str(secrets) and "UFJJVkFURSBLRV" not in str(secrets)  # neither as base64
    assert "the cluster needs both" in b.ctl(*args)
    assert "survives the loss of any one" in c.ctl(*join_args(b), "--kubeconfig")
    own = str(c.state_dir.parent / "kubeconfig")  # the machine's $KUBECONFIG
    assert "node/c" in c.run("kubectl", "--kubeconfig", own, "get", "nodes", "-o", "name").stdout

    def lists_all_members(machine: Machine) -> bool:
        status = machine.ctl("status")
        assert status.count("control-plane") == 3 and status.count("member") == 2, status
        return True

    for machine in machines:  # during an election there are no members, only hosts with "no leader"
        until(partial(lists_all_members, machine), "a leader and two members", retry_on=AssertionError)


def test_undo_reverts_the_last_command_even_if_another_server_handled_it(machines: list[Machine]) -> None:
    a, b, c = machines
    a.ctl("create", "configmap", "first")
    b.ctl("create", "configmap", "second")
    assert "configmap/second deleted" in c.ctl("undo", "--yes")
    b.ctl("backup", "create", backup_of(machines))  # for the test that restores it
    b.ctl("create", "configmap", "later")


def test_a_control_plane_that_is_cut_off_refuses_writes_and_heals(planes: list[Machine]) -> None:
    a, b, c = planes
    make_leader(b, a, c)
    c.cut(a, b, one_way=True)  # c receives the leader's heartbeats, but nothing that c sends arrives
    writer = start_writing(a, "majority")
    started = time.monotonic()
    assert "the store did not respond in time" in c.refused("create", "configmap", "minority")
    assert "no leader" in c.run("ctl", "status", check=False).stdout
    assert time.monotonic() - started < 60
    c.heal()
    _, written = stop_writing(a, writer)
    until(lambda: {*written} <= {*stored(c)}, retry_on=AssertionError)  # reads fail until c has reconnected
    c.run("ctl", "create", "configmap", "minority", check=False)  # the failed write may still have been in flight
    for machine in planes:
        assert stored(machine).count("minority") == 1
        assert {*written} <= {*stored(machine)}


def test_a_killed_leader_loses_no_acknowledged_write_and_its_pods_run_elsewhere(machines: list[Machine]) -> None:
    a, b, c = machines
    a.ctl("image", "from-host", "busybox", "--tag", "web.invalid/busybox:host")
    (a.state_dir / "web.yaml").write_text(WEB)
    a.ctl("apply", "-f", str(a.state_dir / "web.yaml"))
    a.ctl("rollout", "status", "deployment/web", "--timeout=120s")
    make_leader(a, b, c)
    writers = [(machine, start_writing(machine, machine.name)) for machine in (b, c)]

    def is_listed_as_leader() -> bool:
        make_leader(a, b, c)
        return any(re.match(rf"{a.address} .* control-plane +leader ", line) for line in b.ctl("status").splitlines())

    until(is_listed_as_leader, "a to be the leader")
    a.cut(b, c)  # a host that loses power does not close its connections
    a.kill()
    ready = ("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName!=a", "--no-headers")
    until(lambda: b.ctl(*ready).count("1/1") == 3, timeout_s=120, retry_on=AssertionError)  # a read may time out
    for machine, writer in writers:
        longest, written = stop_writing(machine, writer)
        assert longest < 10, "3 s are the aim, on a machine that is not busy"
        assert {*written} <= {*stored(b)} and len(written) > 20
    print("longest time without a write:", longest)


def test_a_lost_host_is_replaced(machines: list[Machine]) -> None:
    _, b, c = machines
    b.wait_for_status("run 'ctl delete node a'")
    assert "run 'ctl delete node a'" in b.refused("leave")
    assert "'ctl leave' there" in b.refused("delete", "node", "c")
    assert "the cluster is still running on b: 'ctl leave' removes" in c.refused("down", "--purge")
    b.run("kubectl", "--kubeconfig", str(b.state_dir / "kubeconfig"), "delete", "node", "a")  # leaves its member
    b.wait_for_status("run 'ctl delete node a'")
    assert "the cluster needs both" in b.ctl("delete", "node", "a")
    assert "removed all files of node c" in c.ctl("leave")
    assert "it is the last control plane" in b.refused("leave")
    assert b.ctl("get", "nodes", "-o", "name").split() == ["node/b"]


def test_a_cluster_is_restored_from_the_backup_and_other_hosts_join_it(machines: list[Machine]) -> None:
    """One host still runs the old cluster, which has changed since. The backup is restored on a host that left it."""
    _, old, new = machines
    backup = backup_of(machines)
    assert "there is a cluster in" in old.refused("backup", "restore", backup)
    assert "is not an address of this host" in new.refused("backup", "restore", backup, "--node-ip", old.address)
    assert "with the node b" in new.ctl("backup", "restore", backup)
    new.ctl("up")
    assert set(new.ctl("get", "nodes", "-o", "name").split()) == {"node/a", "node/b", "node/c"}
    new.ctl("delete", "node", "a", "c")
    assert {"first", "later"} & {*stored(new)} == {"first"}
    assert old.ctl("get", "nodes", "-o", "name").split() == ["node/b"]  # the two clusters are independent
    assert "later" in stored(old)
    old.ctl("down", "--purge")
    assert "node old is Ready" in old.ctl(*new.ctl("token", "create").split()[1:], "--node-name", "old")
    ranges = new.ctl("get", "nodes", "-o", "jsonpath={.items[*].spec.podCIDR}").split()
    assert len(ranges) == len({*ranges}) == 2


def test_a_revoked_node_rejoins_and_a_survivor_recovers_in_place(machines: list[Machine]) -> None:
    _, lost, survivor = machines
    survivor.ctl("certificate", "revoke", "node/old")
    survivor.ctl("delete", "node", "old")
    assert "Unauthorized" in lost.refused("get", "services")
    (lost.state_dir / "volumes" / "kept").touch()
    assert "the cluster needs both" in lost.ctl(*join_args(survivor), "--again")
    assert (lost.state_dir / "volumes" / "kept").exists()
    assert "the store has a leader" in survivor.refused("recover")
    lost.ctl("create", "configmap", "last")
    lost.ctl("down")
    survivor.wait_for_status("'ctl recover' on")
    (survivor.state_dir / "volumes" / "kept").touch()
    assert "deleted the nodes old" in survivor.ctl("recover")
    survivor.ctl("delete", "configmap", "last")
    assert (survivor.state_dir / "volumes" / "kept").exists()
    assert "node old is Ready" in lost.ctl(*survivor.ctl("token", "create").split()[1:], "--again")
