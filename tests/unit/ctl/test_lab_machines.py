"""The machines of ``ctl lab``, without a cluster: connectivity, lifecycle and cleanup."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support.abilities import require_root
from support.waiting import until

from knarr.ctl.insight.history import merge_lab_events
from knarr.ctl.lab import timeline
from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.lab.commands import forward_port
from knarr.ctl.lab.events import best_connected, event_of
from knarr.ctl.lab.lab import Lab
from knarr.ctl.lab.machine import Machine
from knarr.ctl.lab.timeline import Entry
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.main import run
from knarr.protos.knarr import insight_pb2 as pb

PORT = 4000


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    require_root()
    lab = Lab(tmp_path_factory.mktemp("lab"), is_verbose=False)
    try:
        assert lab.start(3) == ["a", "b", "c"]
        yield lab
    finally:
        lab.remove()
        assert not lab.directory.exists()


def endpoint(machine: Machine) -> socket.socket:
    """Return a socket in the machine's network namespace, owned by this process."""
    sock = machine.socket(socket.SOCK_DGRAM)
    sock.bind((machine.address, PORT))
    sock.settimeout(30)
    return sock


def assert_reachable(lab: Lab, expected: set[str]) -> None:
    """Assert that exactly these pairs of machines can communicate; ``ab`` means that a reaches b."""
    pairs = set()
    running = [machine for machine in lab.machines().values() if machine.is_on]
    for receiver in running:
        with closing(endpoint(receiver)) as listener:
            for sender in running:
                if sender != receiver:
                    with closing(endpoint(sender)) as client:
                        client.sendto(sender.name.encode(), (receiver.address, PORT))
            with suppress(TimeoutError):
                for _ in running[1:]:
                    if not any(pair[1] == receiver.name for pair in expected - pairs):
                        listener.settimeout(0.5)  # only unexpected packets can still arrive
                    pairs.add(f"{listener.recv(10).decode()}{receiver.name}")
    assert pairs == expected


ALL = {"ab", "ac", "ba", "bc", "ca", "cb"}


@pytest.mark.root
def test_a_cut_link_drops_packets_until_it_is_healed(lab: Lab) -> None:
    assert_reachable(lab, ALL)
    assert lab.cut("a", "b") == "a is cut off from b"
    assert_reachable(lab, ALL - {"ab", "ba"})
    assert lab.heal("a", "b") == "a and b reach each other again"
    assert lab.cut("c", one_way=True) == "nothing that c sends reaches a and b"
    assert_reachable(lab, ALL - {"ca", "cb"})
    assert "no link is cut there" in lab.heal("a", "b")
    assert lab.heal() == "all machines reach each other again"
    assert_reachable(lab, ALL)
    assert lab.heal() == "no link is cut"


@pytest.mark.root
def test_a_killed_machine_starts_again_with_its_files(lab: Lab) -> None:
    machine = lab.machine("b")
    machine.run("sh", "-c", f"mkdir -p {machine.state_dir}/run; echo kept >{machine.state_dir}/file")
    assert lab.kill("b") == "machine b was killed"
    assert lab.status("b") == "Off"
    assert_reachable(lab, {"ac", "ca"})
    with pytest.raises(LocalClusterError, match="machine b is off: 'ctl lab start b' starts it"):
        lab.machine("b")
    assert lab.revive("b") == "machine b was started"
    machine = lab.machine("b")
    assert machine.run("cat", f"{machine.state_dir}/file").stdout == "kept\n"
    assert machine.run("hostname").stdout == "b\n"
    assert not (machine.state_dir / "run").exists()  # as after a reboot
    assert_reachable(lab, ALL)


@pytest.mark.root
def test_a_paused_machine_resumes_where_it_stopped(lab: Lab) -> None:
    # Not a shell loop: a shell whose child is stopped between vfork and exec is never shown as stopped itself.
    loop = "import time\nwhile True: print(flush=True); time.sleep(0.01)"
    counter = lab.machine("c").start(sys.executable, "-c", loop)
    assert counter.stdout is not None and counter.stdout.readline()
    lab.pause("c")
    (child,) = Path(f"/proc/{counter.pid}/task/{counter.pid}/children").read_text().split()
    until(lambda: Path(f"/proc/{child}/stat").read_text().split()[2] == "T", "the process to stop")
    with pytest.raises(LocalClusterError, match="machine c is paused: 'ctl lab resume c' resumes it"):
        lab.machine("c")
    assert lab.resume("c") == "machine c was resumed"
    assert counter.stdout.readline()
    lab.kill("c")
    counter.communicate(timeout=10)
    lab.start(3)


@pytest.mark.root
def test_the_host_reaches_the_machines(lab: Lab) -> None:
    with closing(endpoint(lab.machine("a"))) as listener, closing(socket.socket(type=socket.SOCK_DGRAM)) as client:
        client.sendto(b"here", (lab.machine("a").address, PORT))
        assert listener.recv(10) == b"here"


@pytest.mark.root
async def test_the_host_reaches_a_loopback_port_of_a_machine(lab: Lab) -> None:
    machine = lab.machine("b")
    with closing(machine.socket(socket.SOCK_STREAM)) as listener:
        listener.bind(("127.0.0.1", PORT))
        listener.listen()
        async with forward_port(machine, PORT) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            accepted, _ = await asyncio.to_thread(listener.accept)
            writer.write(b"hello")
            assert await asyncio.to_thread(accepted.recv, 5) == b"hello"
            accepted.sendall(b"goodbye")
            accepted.close()
            assert await reader.read() == b"goodbye"
            writer.close()


@pytest.mark.root
def test_the_init_process_reaps_orphans(lab: Lab) -> None:
    machine = lab.machine("a")
    orphan = int(machine.run("sh", "-c", "(sleep 0.05 & echo $!)").stdout)
    until(lambda: str(orphan) not in machine.run("ls", "/proc").stdout.split(), "the orphan to be reaped")


@pytest.mark.root
def test_a_usage_error_is_reported_and_changes_nothing(lab: Lab) -> None:
    before = timeline.read(lab.directory)
    for action, message in {
        lambda: lab.cut("a", "x"): "there is no machine x: the lab has a, b and c",
        lambda: lab.cut("a", "a"): "a cannot be cut off from itself: name two machines",
        lambda: lab.start(99): "a lab has 1 to 20 machines, not 99",
        lambda: Lab(lab.directory / "none").kill("a"): "there is no lab: 'ctl lab up' starts one",
        lambda: Cluster(state_dir=lab.directory).cut("a", "b"): "create it with Cluster\\(machines=3\\)",
        lambda: Cluster(nodes=2, machines=3): "either 'nodes' or 'machines'",
    }.items():
        with pytest.raises(CtlError, match=message):
            action()
    assert timeline.read(lab.directory) == before


@pytest.mark.root
def test_machines_persist_between_commands(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    base_args = ("--state-dir", str(tmp_path / "s"), "lab")

    def ctl(*args: str) -> str:
        run([*base_args, *args])
        return capsys.readouterr().out

    with pytest.raises(LocalClusterError, match="there is no lab"):
        ctl("list")
    (tmp_path / "s-lab").mkdir()
    (tmp_path / "s-lab" / "thesis").touch()
    with pytest.raises(LocalClusterError, match="contains other files"):
        ctl("up")
    (tmp_path / "s-lab" / "thesis").unlink()
    with pytest.raises(LocalClusterError, match="add --machines 5"):
        ctl("up", "--machines", "2", "--control-planes", "5")
    assert "2 machines, 2 started now" in ctl("up", "--machines", "2", "--control-planes", "0")
    try:
        argv = [sys.executable, "-m", "knarr.ctl", *base_args, "run", "b", "--", "sh", "-c", "hostname; exit 7"]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        assert (result.stdout, result.returncode) == ("b\n", 7)
        with pytest.raises(LocalClusterError, match="there is no machine x"):
            ctl("kill", "a", "x")
        assert ctl("cut", "a", "b", "--one-way") == "nothing that a sends reaches b\n"
        assert ctl("kill", "b") == "machine b was killed\n"
        rows = [line.split() for line in ctl("list").splitlines()[1:]]
        assert [(row[0], *row[2:]) for row in rows] == [("a", "On", "b"), ("b", "Off")]
        reasons = [line.split()[1] for line in ctl("events").splitlines()[1:]]
        assert reasons == ["MachineStarted", "MachineStarted", "LinkCut", "MachineKilled"]
    finally:
        assert ctl("down") == "removed 2 machines and all their data\n"
    assert list(tmp_path.iterdir()) == []


def test_a_machine_of_the_majority_reports_to_the_cluster() -> None:
    assert best_connected(["a", "b", "c"], {("a", "b"), ("b", "a"), ("a", "c"), ("c", "a")}) == "b"
    assert best_connected(["a", "b", "c"], {("a", "b"), ("a", "c")}) == "b"
    assert best_connected(["b"], set()) == "b"
    assert best_connected([], set()) is None


def test_an_entry_becomes_an_event_of_the_node() -> None:
    event = event_of(Entry(1766300000.5, timeline.KILLED, "c", "machine c was killed"))
    assert (event.type, event.reason, event.involvedObject.name) == ("Warning", "MachineKilled", "c")
    assert event.lastTimestamp.seconds == 1766300000
    assert event_of(Entry(1.0, timeline.HEALED, "c", "")).type == "Normal"


def test_the_history_includes_lab_events() -> None:
    changes = [pb.Version(time=f"2025-12-21T06:53:{second}Z", user="admin") for second in (30, 10)]
    event = event_of(Entry(1766300000.5, timeline.KILLED, "c", "machine c was killed"))  # at 06:53:20
    merged = merge_lab_events(changes, [event], 20)
    assert [version.user for version in merged] == ["admin", "lab", "admin"]
    assert list(merged[1].changes) == ["machine c was killed"]
    assert merge_lab_events(changes, [event], 1) == changes[:1]
