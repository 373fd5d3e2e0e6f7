"""Daemons are started, found again, and stopped by what they are, never by a number alone."""

import asyncio
import json
import os
import select
import signal
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from claims import free_port

from ctl.local.host import processes
from ctl.local.host.converge import converge, missing, prepare
from ctl.local.host.ports import check_network
from ctl.local.state import reservations
from ctl.local.state.components import Component, Probe
from ctl.local.state.errors import AddressTaken, ComponentFailed, LabError, NetworkTaken
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings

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
    prepare(instance, Settings("node", "127.0.0.1"))
    yield instance
    for path in instance.run.glob("*.pid"):
        if process := processes.read_pid_file(path):
            end = os.pidfd_open(process.pid)
            os.kill(process.pid, signal.SIGKILL)
            select.select([end], [], [])  # until then the next test would find it by its command line
            os.close(end)


def sleeper(name: str = "sleeper") -> Component:
    """A component that listens nowhere; as with real ones, no other state directory's has the same command line."""
    words = [PYTHON, "-c", "import time; time.sleep(60)", name, f"--of={os.getpid()}"]
    return Component(name, words, "127.0.0.1:1", Probe.HTTP)


def server(name: str, port: int, needs: tuple[str, ...] = ()) -> Component:
    address = f"127.0.0.1:{port}"
    return Component(name, [PYTHON, "-c", SERVE, str(port), name], address, Probe.HTTP, [address], needs)


def test_a_started_component_is_found_by_its_pid_file(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    assert processes.find(sleeper(), layout) == started.process
    assert os.getsid(started.process.pid) == started.process.pid


def test_a_lost_pid_file_is_made_up_for_by_the_command_line(layout: Layout) -> None:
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


def test_a_started_process_can_be_known_by_its_words_at_once(layout: Layout) -> None:
    for number in range(20):
        started = processes.start(sleeper(f"s{number}"), layout)
        assert processes.command_line(started.process.pid), f"start {number} returned within execve"


def test_a_pid_that_belongs_to_somebody_else_now_is_nobody(layout: Layout) -> None:
    path = layout.pid_file("other")
    path.write_text(json.dumps({"pid": os.getpid(), "started_ticks": 1}))
    assert processes.read_pid_file(path) is None


@pytest.mark.parametrize("text", ["", "{", "[]", '{"pid": "x"}'])
def test_a_damaged_pid_file_is_none(layout: Layout, text: str) -> None:
    layout.pid_file("other").write_text(text)
    assert processes.read_pid_file(layout.pid_file("other")) is None


async def test_stop_lets_a_process_drain(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    assert await processes.stop(started.process, 5.0)
    assert await started.ended() == "was killed by signal 15"


async def test_stop_kills_a_process_that_ignores_the_signal(layout: Layout) -> None:
    script = "import signal, time; signal.signal(15, signal.SIG_IGN); print('deaf', flush=True); time.sleep(60)"
    started = processes.start(Component("deaf", [PYTHON, "-c", script], "", Probe.HTTP), layout)
    while not processes.log_tail(layout.log("deaf")):  # noqa: ASYNC110 - another process has no Event to set
        await asyncio.sleep(0.01)
    assert not await processes.stop(started.process, 0.1)
    assert await started.ended() == "was killed by signal 9"


async def test_stopping_an_ended_process_is_no_error(layout: Layout) -> None:
    started = processes.start(sleeper(), layout)
    started.child.kill()
    started.child.wait()
    assert await processes.stop(started.process, 1.0)


def test_uptime_and_memory_are_those_of_the_process() -> None:
    me = processes.identify(os.getpid())
    assert me is not None and me.alive()
    assert 0 < me.uptime_s() < time.clock_gettime(time.CLOCK_BOOTTIME)
    assert me.memory_bytes() > 1 << 20


async def test_converge_starts_in_order_and_only_what_is_missing(layout: Layout) -> None:
    wanted = [server("first", free_port()), server("second", free_port(), needs=("first",))]
    said: list[str] = []
    assert await converge(layout, wanted, said.append) == ["first", "second"]
    assert [line.split()[0] for line in said] == ["first", "second"]
    assert await converge(layout, wanted, said.append) == []
    first = processes.find(wanted[0], layout)
    assert first is not None
    await processes.stop(first, 5.0)
    assert await converge(layout, wanted, said.append) == ["first"]


async def test_converge_undoes_what_it_started_when_one_fails(layout: Layout) -> None:
    broken = Component(
        "broken", [PYTHON, "-c", "print('no such luck'); raise SystemExit(3)"], "127.0.0.1:1", Probe.HTTP
    )
    wanted = [server("good", free_port()), replace(broken, needs=["good"])]
    with pytest.raises(ExceptionGroup) as caught:
        await converge(layout, wanted, lambda line: None)
    [failure] = caught.value.exceptions
    assert isinstance(failure, ComponentFailed)
    assert "broken exited with code 3" in str(failure) and "| no such luck" in str(failure)
    assert str(layout.log("broken")) in str(failure)
    assert processes.find(wanted[0], layout) is None
    assert not list(layout.run.glob("*.pid"))


async def test_converge_leaves_alone_what_ran_before(layout: Layout) -> None:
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


def test_a_network_that_another_cluster_got_meanwhile_is_reported(layout: Layout) -> None:
    """Two clusters on one bridge would take each other's addresses, and the first to go down would take all away."""

    def runtime(root: str) -> Component:
        flags = [f"--root={root}/cri", f"--bridge=taken{os.getpid()}"]
        return Component(root, [*sleeper(root).argv, *flags], "127.0.0.1:1", Probe.HTTP)

    check_network(runtime("ours"))
    processes.start(runtime("ours"), layout)
    check_network(runtime("ours"))
    with pytest.raises(NetworkTaken, match="was taken by another while it was down, the one in ours:"):
        check_network(runtime("theirs"))


def test_a_network_is_taken_also_without_a_runtime_of_ours(layout: Layout) -> None:
    """Then only the proxy shows whose it is."""

    def runtime(root: str) -> Component:
        flags = [f"--root={root}/cri", "--bridge=none", f"--cluster-cidr=10.0.0.0/16,{os.getpid()}"]
        return Component(root, [*sleeper(root).argv, *flags], "127.0.0.1:1", Probe.HTTP)

    proxy = [*sleeper("proxy").argv, f"--service-cidr={os.getpid()}", "--apiservers-file=ours/apiservers"]
    processes.start(Component("proxy", proxy, "127.0.0.1:1", Probe.HTTP), layout)
    check_network(runtime("ours"))
    check_network(runtime("ours/nodes/a-2"))
    with pytest.raises(NetworkTaken, match="the one in ours:"):
        check_network(runtime("theirs"))


def test_a_network_that_is_being_given_back_is_waited_for(layout: Layout) -> None:
    bridge = f"--bridge=back{os.getpid()}"
    leaving = [PYTHON, "-c", "import time; time.sleep(0.3)", "--root=theirs/cri", bridge, "--teardown"]
    started = processes.start(Component("leaving", leaving, "127.0.0.1:1", Probe.HTTP), layout)
    check_network(Component("ours", [*sleeper().argv, "--root=ours/cri", bridge], "127.0.0.1:1", Probe.HTTP))
    assert not started.process.alive()


def test_a_component_that_runs_with_other_flags_is_reported(layout: Layout) -> None:
    processes.start(sleeper("x"), layout)
    changed = replace(sleeper("x"), argv=[*sleeper("x").argv, "--more"])
    with pytest.raises(LabError, match=r"x runs with other settings \(--more would change\)"):
        missing(layout, [changed])


def test_only_the_lines_of_this_run_are_shown(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_text("old\n")
    since = processes.log_size(log)
    with log.open("a") as file:
        file.write("".join(f"line {number}\n" for number in range(30)))
    assert processes.log_tail(log, since, lines=2) == ["line 28", "line 29"]
    assert processes.log_tail(tmp_path / "none") == []
