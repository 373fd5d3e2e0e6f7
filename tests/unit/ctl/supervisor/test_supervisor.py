"""The supervisor as a process, with components that are small programs."""

import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.fake_components import SETTINGS, kill, server
from support.reservations import free_port
from support.waiting import until

from knarr.ctl.admin import service
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.supervisor.loop import Supervisor
from knarr.ctl.supervisor.spec import ComponentSpec, Job
from knarr.ctl.supervisor.state import Child
from knarr.linux import compat
from knarr.processes import liveness

pytestmark = pytest.mark.slow


@pytest.fixture
def layout(layout: Layout) -> Layout:
    """A state directory with a running supervisor."""
    supervisor_client.ensure(layout)
    return layout


def sleeper(name: str, script: str = "import time; time.sleep(60)") -> Component:
    return Component(name, [sys.executable, "-c", script, name, f"--of={os.getpid()}"], "127.0.0.1:1", Probe.HTTP)


def start(layout: Layout, component: Component, settings: Settings = SETTINGS) -> processes.Process:
    """Start a component as ``ctl up`` does."""
    running = supervisor_client.launch_when_ready(component, layout)
    supervisor_client.supervise(LocalCluster(layout, settings), [component])
    running.release()
    return running.process


def is_launched(component: Component, layout: Layout) -> bool:
    running = supervisor_client.launch(component, layout)
    running.release()
    return running.process.alive()


def successor(layout: Layout, component: Component, of: processes.Process) -> processes.Process:
    def check() -> processes.Process | None:
        process = processes.read_pid_file(layout.pid_file(component.name))
        return process if process != of else None

    return until(check, f"{component.name} runs again")


def test_a_dead_component_is_restarted_with_backoff_and_the_reason_is_reported(layout: Layout) -> None:
    one = sleeper("one")
    first = start(layout, one)
    kill(first)
    second = successor(layout, one, first)
    assert os.getsid(second.pid) == second.pid
    kill(second)
    history = until(
        lambda: supervisor_client.history(layout)["one"]["starts_in_s"] and supervisor_client.history(layout)["one"],
        "it",
    )
    assert (history["restarts"], history["reason"]) == (1, "was killed by signal 9 (SIGKILL)")
    assert 5 < history["starts_in_s"] <= 10
    assert is_launched(one, layout)  # 'ctl up' does not wait


@pytest.mark.parametrize("is_full", [True, False], ids=["full disk", "cannot be opened"])
def test_components_restart_even_if_logs_and_pid_files_cannot_be_written(layout: Layout, is_full: bool) -> None:
    supervisor_client.stop(layout)
    one = sleeper("one")
    for path in (
        layout.log("supervisor"),
        layout.log("one"),
        *(layout.run / f"{n}.pid.new" for n in ("one", "supervisor")),
    ):
        path.unlink(missing_ok=True)
        path.symlink_to("/dev/full" if is_full else "/nowhere/file")
    supervisor_client.ensure(layout)
    kill(start(layout, one))
    until(lambda: supervisor_client.history(layout)["one"]["restarts"], "it is started again")
    assert until(lambda: processes.find(one, layout), "it runs").alive()


def test_a_backup_is_started_when_the_newest_is_half_a_day_old(tmp_path: Path) -> None:
    supervisor = Supervisor(str(tmp_path), os.devnull)
    newest = tmp_path / "a.tar"
    supervisor.backup = Job(["/bin/touch", str(newest)], directory=str(tmp_path))

    def has_started() -> bool:
        supervisor.backup_at = 0.0
        supervisor.run_timers(time.monotonic())
        return bool([reap() for reap in [*supervisor.handlers.values()]])

    assert has_started() and newest.exists() and not has_started()
    os.utime(newest, (0, time.time() - 12.1 * 3600))
    assert has_started()


def test_the_last_log_line_of_a_component_is_reported(layout: Layout) -> None:
    os.mkfifo(gate := layout.state_dir / "gate")
    script = f"open({str(gate)!r}).read(); print('no \\x1b[31mdisk'); raise SystemExit(3)"
    start(layout, sleeper("sad", script))
    gate.write_text("")  # it must not exit before it is supervised
    history = until(
        lambda: (entry := supervisor_client.history(layout)["sad"])["reason"] and entry, "the process to exit"
    )
    assert history["reason"] == "exited with code 3; its last line: no [31mdisk"


def test_the_supervisor_restarts_nothing_when_restarts_are_off(layout: Layout) -> None:
    one = sleeper("one")
    first = start(layout, one, replace(SETTINGS, restart=False))
    kill(first)
    history = until(
        lambda: (entry := supervisor_client.history(layout)["one"])["reason"] and entry, "the process to exit"
    )
    assert history["starts_in_s"] is None
    assert processes.find(one, layout) is None


async def test_an_exit_during_startup_is_reported_to_the_client_without_a_restart(layout: Layout) -> None:
    running = supervisor_client.launch_when_ready(sleeper("bad", "raise SystemExit(7)"), layout)
    assert await running.wait_for_exit_status() == "exited with code 7"
    assert supervisor_client.history(layout)["bad"]["starts_in_s"] is None
    running.release()


def test_a_new_supervisor_adopts_running_components_with_their_environment(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = sleeper("one")
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.test")
    first = start(layout, one)
    monkeypatch.delenv("HTTPS_PROXY")
    old = processes.read_pid_file(layout.pid_file(supervisor_client.NAME))
    assert old is not None
    kill(old)
    assert first.alive()
    assert supervisor_client.ensure(layout)
    supervisor_client.supervise(LocalCluster(layout, SETTINGS), [one])
    assert processes.find(one, layout) == first
    kill(first)
    second = successor(layout, one, first)
    assert "HTTPS_PROXY=http://proxy.test" in Path(f"/proc/{second.pid}/environ").read_text().split("\0")


def test_systemd_starts_the_cluster_only_if_ctl_did_not_start_the_supervisor(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MAINPID", str(os.getpid()))
    monkeypatch.setattr(service, "IS_USER_UNIT", False)
    started: list[Layout] = []
    monkeypatch.setattr(service, "bring_up", lambda cluster, *_: started.append(cluster.layout))
    service.start(layout)
    assert started == [layout]
    start(layout, sleeper("a"))  # as 'ctl image build' starts the runtime alone, after 'ctl down'
    service.start(layout)
    assert started == [layout]


def test_a_component_waits_for_its_dependencies(layout: Layout) -> None:
    base = server("base", free_port())
    top = replace(sleeper("top"), needs=["base"])
    supervisor_client.launch_when_ready(base, layout).release()
    until(lambda: is_launched(base, layout), "it runs")
    first = supervisor_client.launch(top, layout)
    first.release()
    supervisor_client.supervise(LocalCluster(layout, SETTINGS), [base, top])
    process = processes.read_pid_file(layout.pid_file("base"))
    assert process is not None
    kill(process)
    kill(first.process)
    successor(layout, top, first.process)
    until(lambda: "top was restarted" in layout.log("supervisor").read_text(), "the log entry after the pid file")
    started = [line.split()[3] for line in layout.log("supervisor").read_text().splitlines() if "started" in line]
    assert started == ["base", "top"]


def test_a_component_whose_pid_file_cannot_be_written_runs_once(layout: Layout) -> None:
    component = sleeper("a")
    first = start(layout, component)
    layout.pid_file("a").unlink()
    (layout.run / "a.pid.new").mkdir()  # like a full disk
    kill(first)
    second = until(lambda: processes.find(component, layout), "a successor")
    assert supervisor_client.history(layout)["a"]["starts_in_s"] is None
    kill(second)
    until(lambda: supervisor_client.history(layout)["a"]["starts_in_s"], "its end is noticed")


def test_an_unknown_request_gets_an_error_response(layout: Layout) -> None:
    connection = until(lambda: supervisor_client._connect(layout), "it answers")
    with pytest.raises(supervisor_client.LocalClusterError, match="does not understand"):
        connection.request({"do": "dance"})
    connection.close()
    assert supervisor_client.history(layout) == {}


def test_a_component_that_hangs_is_killed_and_started_again(layout: Layout) -> None:
    """Runs the supervisor with shorter timeouts."""
    supervisor_client.stop(layout)
    launcher = (
        "import sys; from knarr.ctl.supervisor import loop, timers; from knarr.processes import liveness; "
        "timers.PROBE_INTERVAL_S = liveness.CHECK_INTERVAL_S = 0.2; liveness.LIVENESS_TIMEOUT_S = 1; "
        "loop.main(*sys.argv[1:])"
    )
    with subprocess.Popen([sys.executable, "-c", launcher, layout.run, layout.log("supervisor")]) as program:
        until(lambda: supervisor_client._connect(layout), "it answers").close()
        web = server("web", free_port())
        first = start(layout, web)
        until(lambda: layout.log("web").read_text().count("GET /v2/") > 1, "its first answer has arrived")
        os.kill(first.pid, signal.SIGSTOP)
        successor(layout, web, first)
        reason = supervisor_client.history(layout)["web"]["reason"]
        assert reason.startswith("did not respond for ") and "and was killed" in reason
        program.kill()


def test_a_hung_component_may_exit_before_it_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("knarr.processes.liveness.STARTUP_TIMEOUT_S", 0)
    loop = Supervisor(str(tmp_path), str(tmp_path / "log"))
    ended = subprocess.Popen(["sleep", "60"])
    child = Child(ComponentSpec(supervisor_client.part_of(sleeper("a"), Layout(tmp_path), {})))
    child.pid, child.pidfd, child.should_restart = ended.pid, compat.pidfd_open(ended.pid), True
    loop.children = {"a": child}
    loop.send_probes(time.monotonic())
    ended.kill()
    ended.wait()
    loop.check_probes(time.monotonic())
    assert "did not respond" in child.kill_reason
    os.close(child.pidfd)


def test_a_component_waiting_for_cpu_or_a_dependency_is_not_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("knarr.processes.liveness.STARTUP_TIMEOUT_S", 0.5)
    monkeypatch.setattr("knarr.processes.liveness.CHECK_INTERVAL_S", 9.0)
    loop = Supervisor(str(tmp_path), str(tmp_path / "log"))
    loop.slowness = 100.0
    programs = {"busy": "while True: pass", "held": "input()", "idle": "input()"}
    needs = {"held": ["busy"]}
    started = {}
    try:
        for name, script in programs.items():
            started[name] = subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE)
            component = replace(sleeper(name), needs=needs.get(name, []))
            child = loop.children[name] = Child(
                ComponentSpec(supervisor_client.part_of(component, Layout(tmp_path), {}))
            )
            child.pid, child.pidfd, child.should_restart = started[name].pid, compat.pidfd_open(started[name].pid), True
        until(lambda: liveness.activity(started["busy"].pid)[0] > 0.3, "the process to use CPU time")
        until(lambda: not liveness.activity(started["idle"].pid)[1], "the process to sleep")
        now = time.monotonic()
        monkeypatch.setattr("knarr.processes.liveness.time", SimpleNamespace(monotonic=lambda: now))
        loop.send_probes(now)
        now += 0.6
        loop.check_probes(now)
        assert [name for name, child in loop.children.items() if child.kill_reason] == ["idle"]
    finally:
        for child in loop.children.values():
            os.close(child.pidfd)
        for program in started.values():
            program.communicate(program.kill())


ROTATION = """
import os, select, sys
from pathlib import Path
from knarr.ctl.supervisor import logs, loop

gate = Path(sys.argv[1], "gate")
os.mkfifo(gate)
logs.rotate = lambda *_: gate.read_bytes()
supervisor = loop.Supervisor(sys.argv[1], sys.argv[1] + "/log")
Path(sys.argv[1], "log").write_bytes(bytes(supervisor.log_bytes_max + 1))
supervisor.rotate()
supervisor.rotate()  # not a second time
assert supervisor.is_rotating
(pidfd,) = supervisor.handlers
assert supervisor.poll.poll(0) == []
gate.write_bytes(b"go on")
assert supervisor.poll.poll(30_000) == [(pidfd, select.POLLIN)]
supervisor.handlers[pidfd]()
assert not supervisor.is_rotating and not supervisor.handlers
"""
"""Runs in a separate interpreter, like the supervisor, because forking a multithreaded process may hang."""


def test_log_rotation_does_not_block_the_supervisor(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", ROTATION, tmp_path], check=True, timeout=60)


def test_the_logs_of_components_are_rotated(layout: Layout) -> None:
    supervisor_client.stop(layout)
    launcher = (
        "import sys; from knarr.ctl.supervisor import loop, timers; "
        "timers.LOGS_INTERVAL_S = 0.1; loop.main(*sys.argv[1:])"
    )
    with subprocess.Popen([sys.executable, "-c", launcher, layout.run, layout.log("supervisor")]) as program:
        script = "import time\nfor number in range(3000):\n  print('x' * 99, flush=True)\ntime.sleep(60)"
        small = replace(SETTINGS, log_bytes_max=100_000, log_files=2)
        start(layout, sleeper("chatty", script), small)
        until(lambda: (layout.logs / "chatty.log.1").exists(), "the log is rotated")
        program.kill()
    assert read_settings(layout).log_files == 5


def test_the_supervisor_uses_little_memory(layout: Layout) -> None:
    until(lambda: supervisor_client._connect(layout), "it answers").close()
    process = processes.read_pid_file(layout.pid_file(supervisor_client.NAME))
    assert process is not None
    assert process.memory_bytes() < 12 << 20
    maps = Path(f"/proc/{process.pid}/maps").read_text()
    assert "libssl" not in maps and "cygrpc" not in maps
