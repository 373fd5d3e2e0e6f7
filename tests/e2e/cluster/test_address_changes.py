"""docs/operate/hosts.md, step by step: hosts with two interfaces change addresses, fail and are replaced."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.machines import NETWORK, Machine, Machines
from support.traffic import start_writing, stop_writing, stored
from support.waiting import until
from support.web_pods import start_web

pytestmark = [
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(1200),
    pytest.mark.long,
]

NODE_ADDRESSES = "jsonpath={range .items[*]}{.metadata.name}={.status.addresses[0].address} {end}"
PODS = "jsonpath={range .items[*]}{.spec.nodeName}={.status.podIP}={.metadata.name} {end}"
FILTER = "add table inet wall; add chain inet wall in { type filter hook input priority 0; }"


@pytest.fixture(scope="module")
def machines() -> Iterator[list[Machine]]:
    with Machines(4) as group:
        for machine in group:
            machine.add_card()
        yield group


def join_args(machine: Machine, *flags: str) -> list[str]:
    return machine.ctl("token", "create", *flags).split()[1:]


def output(machine: Machine, *command: str) -> str:
    return machine.run(*command, check=False).stdout.strip()


def fetch(machine: Machine, address: str) -> str:
    return output(machine, "busybox", "timeout", "3", "busybox", "wget", "-qO-", f"http://{address}/")


def wait_until_healthy(*hosts: Machine) -> None:
    """Wait until every host sees all nodes at their addresses and reaches their pods. The first is a control plane."""
    first = hosts[0]
    addresses = {f"{machine.name}={machine.address}" for machine in hosts}
    for machine in hosts:
        until(
            lambda machine=machine: (
                {*output(machine, "ctl", "get", "nodes", "-o", NODE_ADDRESSES).split()} == addresses
            ),
            timeout_s=180,
        )

    def responses(machine: Machine) -> list[str]:
        pods = [word.split("=") for word in output(first, "ctl", "get", "pods", "-l", "app=web", "-o", PODS).split()]
        execute = ("ctl", "exec", *(name for node, _, name in pods if node == machine.name), "--", "busybox", "echo")
        return [*sorted(fetch(machine, address) for _, address, _ in pods), output(first, *execute, "exec")]

    for machine in hosts:
        until(
            lambda machine=machine: responses(machine) == [*sorted(host.name for host in hosts), "exec"], timeout_s=180
        )
        until(lambda machine=machine: "no response" not in output(machine, "ctl", "status"), timeout_s=180)


def restart(machine: Machine, host: int) -> None:
    """Power the host off, and boot it with another address."""
    machine.kill()
    machine.revive()
    machine.move(host)
    machine.add_card()


def test_hosts_with_two_interfaces_use_the_reachable_one(machines: list[Machine]) -> None:
    a, b, _, _ = machines
    a.ctl("up")
    start_web(a.state_dir, a.ctl)
    assert "'ctl up --node-ip ADDRESS' there" in b.refused(*join_args(a))
    a.ctl("up", "--node-ip", a.address)
    b.ctl(*join_args(a))
    wait_until_healthy(a, b)
    for machine in (a, b):
        assert "overlaps the cluster's addresses" not in output(machine, "ctl", "doctor")


def test_a_node_and_its_only_control_plane_get_new_addresses_while_they_run(machines: list[Machine]) -> None:
    a, b, _, _ = machines
    restarts = ("get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[*].containerID}")
    before = a.ctl(*restarts)
    for machine, host in ((b, 21), (a, 20)):
        machine.move(host)
        wait_until_healthy(a, b)
    assert a.ctl(*restarts) == before


def test_hosts_get_new_addresses_while_they_are_down(machines: list[Machine]) -> None:
    a, b, _, _ = machines
    restart(b, 31)
    assert f" to {b.address}\n" in b.ctl("up")
    wait_until_healthy(a, b)
    b.ctl("down")
    restart(a, 30)
    assert "no response from b" in a.ctl("up")
    assert "--control-plane-ip" in b.ctl("up")  # the node waits until the control plane contacts it
    wait_until_healthy(a, b)
    restart(a, 40)
    restart(b, 41)
    a.ctl("up")
    b.ctl("up", "--control-plane-ip", a.address)
    wait_until_healthy(a, b)


def test_a_host_waits_for_its_interface_to_get_an_address(machines: list[Machine]) -> None:
    a, b, _, _ = machines
    b.run("ip", "address", "flush", "dev", "eth0")
    assert "eth0 has no other" in b.refused("up")
    b.move(51)
    wait_until_healthy(a, b)


def test_join_names_the_port_that_a_firewall_filters(machines: list[Machine]) -> None:
    a, _, c, _ = machines
    args = join_args(a, "--control-plane")
    for filtered, port, named in ((a, 7443, a), (a, 2380, a), (c, 2380, c)):
        filtered.run("nft", f"{FILTER}; add rule inet wall in iif eth0 tcp dport {port} drop")
        assert f"{named.address}:{port}: open this port" in c.refused(*args)
        filtered.run("nft", "delete table inet wall")
        assert not c.state_dir.exists()


def test_control_planes_get_new_addresses(machines: list[Machine]) -> None:
    a, b, c, d = machines
    c.ctl(*join_args(a, "--control-plane"))
    a.move(60)  # the store needs both of its members to record the change
    wait_until_healthy(a, b, c)
    d.ctl(*join_args(c, "--control-plane"))
    writer = start_writing(a, "moving")
    c.move(62)
    wait_until_healthy(c, a, b, d)
    longest, written = stop_writing(a, writer)
    print("longest time without a write:", longest)
    for machine, host in ((a, 70), (c, 72), (d, 73)):
        restart(machine, host)
    with ThreadPoolExecutor() as pool:
        [*pool.map(lambda machine: machine.ctl("up", "--control-plane-ip", a.address), (a, c, d))]
    wait_until_healthy(a, b, c, d)
    assert {*written} <= {*stored(d)}


def test_a_range_for_load_balancers_is_set_later(machines: list[Machine]) -> None:
    a, b, c, d = machines
    assert a.outside is not None
    a.ctl("patch", "service", "web", "-p", '{"spec": {"type": "LoadBalancer"}}')
    assert "set it on a control plane" in b.refused("up", "--load-balancer-range", f"{NETWORK}.240/28")
    c.ctl("up", "--load-balancer-range", f"{NETWORK}.240/28")
    get_address = ("ctl", "get", "service", "web", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
    until(lambda: output(a, *get_address) == f"{NETWORK}.241", timeout_s=120)
    for machine in machines:
        until(lambda machine=machine: f"{NETWORK}.240/28" in (machine.state_dir / "up.json").read_text(), timeout_s=120)
    until(lambda: fetch(a.outside, f"{NETWORK}.241") in ("a", "b", "c", "d"), timeout_s=120)
    d.ctl("up")
    assert output(a, *get_address) == f"{NETWORK}.241"


def test_a_control_plane_is_lost_and_returns(machines: list[Machine]) -> None:
    a, b, c, d = machines
    restart(d, 83)
    until(lambda: "run 'ctl delete node d'" in output(a, "ctl", "status"))
    d.ctl("up")
    wait_until_healthy(a, b, c, d)


def test_a_lost_control_plane_is_replaced_and_then_comes_back(machines: list[Machine]) -> None:
    a, b, c, d = machines
    ranges = ("get", "nodes", "-o", "jsonpath={.items[*].spec.podCIDR}")
    before = a.ctl(*ranges).split()
    b.ctl("leave")
    restart(d, 83)
    a.ctl("delete", "node", "d")
    assert "survives the loss of any one" in b.ctl(*join_args(a, "--control-plane"), "--node-name", "d")
    assert len({*a.ctl(*ranges).split()} - {*before}) == 1
    assert "was deleted from its cluster" in d.refused("up")
    assert "removed all files of node d" in d.ctl("leave")
    status = a.ctl("status")
    assert f"{b.address}   d      Ready" in status and status.count("control-plane") == 3, status
    assert "SchedulingDisabled" not in c.ctl("get", "nodes")


def test_a_deleted_node_comes_back_with_a_new_range(machines: list[Machine]) -> None:
    a, _, _, d = machines
    d.ctl(*join_args(a), "--node-name", "late")
    d.kill()
    a.ctl("delete", "node", "late")
    d.revive()
    d.ctl("up")
    pod = ("ctl", "get", "pods", "-l", "app=web", "--field-selector=spec.nodeName=late", "-o", "jsonpath={..podIP}")
    until(lambda: any(fetch(a, address) == "late" for address in output(a, *pod).split()), timeout_s=180)


def test_a_replaced_node_leaves_its_name_to_the_replacement(machines: list[Machine]) -> None:
    a, b, _, d = machines
    d.kill()
    a.ctl("delete", "node", "late")
    b.ctl("leave")
    b.ctl(*join_args(a), "--node-name", "late")
    d.revive()
    assert f"the host at {b.address} has replaced this one" in d.refused("up")
    assert "removed all files of node late" in d.ctl("leave")
    assert f"{b.address}   late   Ready" in a.ctl("status")
