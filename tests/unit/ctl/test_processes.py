"""Daemons are started, found and stopped by their identity, never by PID alone."""

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from support.reservations import free_port
from support.waiting import until_async

from knarr.ctl.local.host import processes
from knarr.ctl.local.host.converge import converge, missing, prepare
from knarr.ctl.local.host.ports import check_network
from knarr.ctl.local.state import reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.errors import AddressTaken, ComponentFailed, LocalClusterError, NetworkTaken
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.linux import compat
from knarr.processes import subprocesses

PYTHON = sys.executable
SERVE = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), Handler).serve_forever()
"""


@pytest.fixture
def layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Layout]:
    """A prepared state directory; what was started in it is killed afterwards."""
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    instance = Layout(tmp_path)
    prepare(LocalCluster(instance, Settings("node", "127.0.0.1")))
    yield instance
    for path in instance.run.glob("*.pid"):
        if process := processes.read_pid_file(path):
            pidfd = compat.pidfd_open(process.pid)
            os.kill(process.pid, signal.SIGKILL)
            select.select([pidfd], [], [])  # until then the next test would find it by its command line
            os.close(pidfd)


def sleeper(name: str = "sleeper") -> Component:
    """A component without a listener. As with real ones, its command line is unique to the state directory."""
    argv = [PYTHON, "-c", "import time; time.sleep(60)", name, f"--of={os.getpid()}"]
    return Component(name, argv, "127.0.0.1:1", Probe.HTTP)


def server(name: str, port: int, needs: tuple[str, ...] = ()) -> Component:
    address = f"127.0.0.1:{port}"
    return Component(name, [PYTHON, "-c", SERVE, str(port), name], address, Probe.HTTP, [address], needs)


def test_a_started_component_is_found_by_its_pid_file(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    assert processes.find(sleeper(), layout) == started.process
    assert os.getsid(started.process.pid) == started.process.pid


def test_a_lost_pid_file_is_restored_from_the_command_line(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    layout.pid_file("sleeper").unlink()
    assert processes.find(sleeper(), layout) == started.process
    assert processes.read_pid_file(layout.pid_file("sleeper")) == started.process


def test_a_component_is_started_and_found_though_its_pid_file_cannot_be_written(layout: Layout) -> None:
    obstacle = layout.run / "sleeper.new"
    obstacle.mkdir()  # like a full disk
    started = processes.start(sleeper(), layout)
    assert not layout.pid_file("sleeper").exists()
    assert processes.find(sleeper(), layout) == started.process
    obstacle.rmdir()
    assert processes.find(sleeper(), layout) == processes.read_pid_file(layout.pid_file("sleeper"))


def test_the_command_line_is_readable_as_soon_as_start_returns(layout: Layout) -> None:
    for number in range(20):
        started = processes.start(sleeper(f"s{number}"), layout)
        assert processes.command_line(started.process.pid), f"start {number} returned within execve"


def test_a_reused_pid_is_ignored(layout: Layout) -> None:
    path = layout.pid_file("other")
    path.write_text(json.dumps({"pid": os.getpid(), "started_ticks": 1}))
    assert processes.read_pid_file(path) is None


@pytest.mark.parametrize("text", ["", "{", "[]", '{"pid": "x"}'])
def test_a_corrupt_pid_file_is_ignored(layout: Layout, text: str) -> None:
    layout.pid_file("other").write_text(text)
    assert processes.read_pid_file(layout.pid_file("other")) is None


async def test_stop_lets_a_process_drain(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    assert await subprocesses.stop(started.process, 5.0)
    assert await started.wait_for_exit_status() == "was killed by signal 15"


async def test_stop_kills_a_process_that_ignores_the_signal(layout: Layout) -> None:
    script = "import signal, time; signal.signal(15, signal.SIG_IGN); print('deaf', flush=True); time.sleep(60)"
    started = processes.start(Component("deaf", [PYTHON, "-c", script], "", Probe.HTTP), layout)
    await until_async(lambda: processes.log_tail(layout.log("deaf")))
    assert not await subprocesses.stop(started.process, 0.1)
    assert await started.wait_for_exit_status() == "was killed by signal 9"


async def test_stopping_an_exited_process_succeeds(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    started.child.kill()
    started.child.wait()
    assert await subprocesses.stop(started.process, 1.0)


def test_uptime_and_memory_are_those_of_the_process() -> None:
    process = processes.identify(os.getpid())
    assert process is not None and process.alive()
    assert 0 < process.uptime_s() < time.clock_gettime(time.CLOCK_BOOTTIME)
    assert process.memory_bytes() > 1 << 20


async def test_converge_starts_in_order_and_only_what_is_missing(layout: Layout) -> None:
    desired = [server("first", free_port()), server("second", free_port(), needs=("first",))]
    messages: list[str] = []
    assert await converge(layout, desired, messages.append) == ["first", "second"]
    assert [line.split()[0] for line in messages] == ["first", "second"]
    assert await converge(layout, desired, messages.append) == []
    first = processes.find(desired[0], layout)
    assert first is not None
    await subprocesses.stop(first, 5.0)
    assert await converge(layout, desired, messages.append) == ["first"]


async def test_converge_undoes_what_it_started_when_one_fails(layout: Layout) -> None:
    broken = Component(
        "broken", [PYTHON, "-c", "print('no such luck'); raise SystemExit(3)"], "127.0.0.1:1", Probe.HTTP
    )
    desired = [server("good", free_port()), replace(broken, needs=["good"])]
    with pytest.raises(ExceptionGroup) as caught:
        await converge(layout, desired, lambda line: None)
    [failure] = caught.value.exceptions
    assert isinstance(failure, ComponentFailed)
    assert "broken exited with code 3" in str(failure) and "| no such luck" in str(failure)
    assert str(layout.log("broken")) in str(failure)
    assert processes.find(desired[0], layout) is None
    assert not list(layout.run.glob("*.pid"))


async def test_a_failed_converge_keeps_components_that_were_already_running(layout: Layout) -> None:
    good = server("good", free_port())
    await converge(layout, [good], lambda line: None)
    broken = Component("broken", [PYTHON, "-c", "raise SystemExit(3)"], "127.0.0.1:1", Probe.HTTP)
    with pytest.raises(ExceptionGroup):
        await converge(layout, [good, broken], lambda line: None)
    assert processes.find(good, layout) is not None


async def test_a_taken_port_is_reported_before_anything_is_started(layout: Layout) -> None:
    port = free_port()
    await converge(layout, [server("holder", port)], lambda line: None)
    with pytest.raises(AddressTaken, match=f"wants cannot listen on 127.0.0.1:{port}"):
        await converge(layout, [sleeper(), server("wants", port)], lambda line: None)
    assert processes.find(sleeper(), layout) is None


def test_a_network_taken_by_another_cluster_is_reported(layout: Layout) -> None:
    """Two clusters on one bridge would assign the same addresses, and the first to stop would remove the bridge."""

    def runtime(root: str) -> Component:
        flags = [f"--root={root}/cri", f"--bridge=taken{os.getpid()}"]
        return Component(root, [*sleeper(root).argv, *flags], "127.0.0.1:1", Probe.HTTP)

    check_network(runtime("ours"))
    processes.start(runtime("ours"), layout)
    check_network(runtime("ours"))
    with pytest.raises(NetworkTaken, match="was taken by another while it was down, the one in ours:"):
        check_network(runtime("theirs"))


def test_a_network_conflict_is_detected_with_an_external_runtime(layout: Layout) -> None:
    """With an external runtime, only the proxy identifies the owner of the network."""

    def runtime(root: str) -> Component:
        flags = [f"--root={root}/cri", "--bridge=none", f"--cluster-cidr=10.0.0.0/16,{os.getpid()}"]
        return Component(root, [*sleeper(root).argv, *flags], "127.0.0.1:1", Probe.HTTP)

    proxy = [*sleeper("proxy").argv, f"--service-cidr={os.getpid()}", "--apiservers-file=ours/apiservers"]
    processes.start(Component("proxy", proxy, "127.0.0.1:1", Probe.HTTP), layout)
    check_network(runtime("ours"))
    check_network(runtime("ours/nodes/a-2"))
    with pytest.raises(NetworkTaken, match="the one in ours:"):
        check_network(runtime("theirs"))


def test_the_network_check_waits_for_a_teardown_in_progress(layout: Layout) -> None:
    bridge = f"--bridge=back{os.getpid()}"
    leaving = [PYTHON, "-c", "import time; time.sleep(0.3)", "--root=theirs/cri", bridge, "--teardown"]
    started = processes.start(Component("leaving", leaving, "127.0.0.1:1", Probe.HTTP), layout)
    check_network(Component("ours", [*sleeper().argv, "--root=ours/cri", bridge], "127.0.0.1:1", Probe.HTTP))
    assert not started.process.alive()


def test_a_component_that_runs_with_other_flags_is_reported(layout: Layout) -> None:
    processes.start(sleeper("x"), layout)
    changed = replace(sleeper("x"), argv=[*sleeper("x").argv, "--more"])
    with pytest.raises(LocalClusterError, match=r"x runs with other settings \(--more would change\)"):
        missing(layout, [changed])


def test_only_the_lines_of_this_run_are_shown(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_text("old\n")
    since = processes.log_size(log)
    with log.open("a") as file:
        file.write("".join(f"line {number}\n" for number in range(30)))
    assert processes.log_tail(log, since, lines=2) == ["line 28", "line 29"]
    assert processes.log_tail(tmp_path / "none") == []


@pytest.mark.root
def test_a_component_of_a_cluster_in_a_container_is_not_taken_for_ours(layout: Layout) -> None:
    argv = [PYTHON, "-c", "import sys; print(flush=True); sys.stdin.read()", str(layout.state_dir)]
    hide = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(layout.state_dir)]
    with subprocess.Popen([*hide, *argv], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as nested:
        assert nested.stdout.readline() and processes.command_line(nested.pid) == argv
        assert processes.find(replace(sleeper(), argv=argv), layout) is None
