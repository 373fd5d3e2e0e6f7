"""Three control planes and a node of the previous release are upgraded in turn, while objects are written and a
service is used. ``KNARR_OLD`` names other commits to upgrade from."""

import os
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from support import releases
from support.machines import Machine, Machines
from support.traffic import start_requests, start_writing, stop_requests, stop_writing, stored
from support.waiting import until
from support.web_pods import start_web

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.long, pytest.mark.timeout(1800)]

Ctl = Callable[..., str]
COMMITS = os.environ.get("KNARR_OLD", "").split() or [releases.PREVIOUS]


@pytest.fixture(scope="module", params=COMMITS)
def old(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Ctl:
    """Runs the older version's ``ctl`` on a machine, and returns its output."""
    tree = releases.unpack(request.param, tmp_path_factory.mktemp("old"))
    return lambda machine, *args: machine.run("env", f"PYTHONPATH={tree}", "ctl", *args).stdout


@pytest.fixture(scope="module")
def machines(old: Ctl) -> Iterator[list[Machine]]:
    with Machines(4) as group:
        old(group[0], "up")
        for machine in group[1:3]:
            old(machine, *old(group[0], "token", "create", "--control-plane").split()[1:])
        old(group[3], *old(group[0], "token", "create").split()[1:])
        yield group


def test_an_upgrade_under_load_fails_no_request(machines: list[Machine], old: Ctl) -> None:
    a = machines[0]
    start_web(a.state_dir, partial(old, a), "hello")
    pods = ("get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].status.containerStatuses[0].containerID}")
    before = old(a, *pods)
    address = old(a, "get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")
    writers = [(machine, start_writing(machine, machine.name)) for machine in machines[:3]]
    visitors = [(machine, start_requests(machine, address)) for machine in machines]
    old(a, "config", "add-user", "ann")
    old(a, "create", "rolebinding", "ann", "--clusterrole=view", "--user=ann")
    kubeconfig = a.state_dir / "kubeconfig.before"
    kubeconfig.write_text(
        a.run("kubectl", f"--kubeconfig={a.state_dir}/kubeconfig", "config", "view", "--flatten").stdout
    )
    assert "saved the cluster" in a.ctl("backup", "create")  # by the new version, from the old store
    first = a.start("ctl", "upgrade")
    leases = partial(machines[1].ctl, "get", "leases", "-n", "kube-system", "-o", "name")
    until(lambda: first.poll() is not None or "knarr-upgrade" in leases(), timeout_s=120)
    assert first.poll() is None, first.communicate()
    assert "cannot be upgraded now: a has been upgrading" in machines[1].refused("upgrade")
    print(a.name, *first.communicate())
    for machine in machines[1:]:
        print(machine.name, machine.ctl("upgrade"))
    refused = 0
    for machine, visitor in visitors:
        requests, failed, longest = stop_requests(machine, visitor)
        refused += len(failed)
        print(machine.name, "requests", requests, "failed", len(failed), {*failed}, "longest wait", longest)
    for machine, writer in writers:
        longest, written = stop_writing(machine, writer)
        print(machine.name, "writes", len(written), "longest time without one", longest)
        assert {*written} <= {*stored(machines[1])}
    assert not refused
    status = a.ctl("status")
    assert "different versions" not in status, status
    assert "nothing to do" in a.ctl("upgrade")
    assert a.ctl(*pods) == before  # not one container has restarted
    assert "web" in a.ctl("--context", "ann", "get", "pods")
    assert a.run("kubectl", f"--kubeconfig={kubeconfig}", "get", "nodes").stdout.count(" Ready") == 4
    for machine in machines[:3]:
        assert machine.ctl("store", "get", "/registry/namespaces/default", "--keys-only")
    machines[3].ctl("down")
    assert "node d is Ready" in machines[3].ctl("up")
