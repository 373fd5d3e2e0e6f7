"""No process of a Skaffold hook outlives ``ctl dev``."""

import os
import queue
import signal
import subprocess
import sys
import threading
from contextlib import closing

import pytest

from knarr.ctl.dev.targets.pods.skaffold import processes
from knarr.ctl.lib.errors import CtlError
from knarr.installation.portable import has_exited
from knarr.processes.child import Child
from tests.support.waiting import until

WITH_CHILD = "sleep 600 & echo $!; wait"
STUBBORN = "trap '' TERM; echo $$; exec sleep 600"


@pytest.fixture
def hooks(monkeypatch):
    monkeypatch.setattr(processes, "TERMINATION_S", 0.1)
    with closing(processes.Processes()) as hooks:
        yield hooks


@pytest.fixture
def pids():
    """The processes that a test expects to exit. They are killed if the test fails."""
    pids = []
    yield pids
    for pid in pids:
        if not has_exited(pid):
            os.kill(pid, signal.SIGKILL)


def run(hooks, script, log):
    return hooks.run(["sh", "-c", script], None, os.environ, log)


@pytest.mark.parametrize("script", [WITH_CHILD, STUBBORN])
def test_closing_stops_the_hook_of_a_build_thread(hooks, pids, script):
    lines = queue.Queue()
    build = threading.Thread(target=run, args=(hooks, script, lines.put))
    build.start()
    pids.append(int(lines.get(timeout=60)))
    hooks.close()
    assert has_exited(pids[0])
    build.join()


def test_an_interrupt_stops_the_hook(hooks, pids):
    def interrupt(line):
        pids.append(int(line))
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(hooks, WITH_CHILD, interrupt)
    assert has_exited(pids[0])


def test_no_hook_starts_after_closing(hooks):
    hooks.close()
    with pytest.raises(CtlError, match="is stopping"):
        run(hooks, "true", print)


def test_a_background_process_runs_until_closing(hooks, pids):
    result = run(hooks, "sleep 600 >/dev/null 2>&1 & echo $!; exit 3", print)
    pids.append(int(result.last_line))
    assert result.exit_code == 3 and run(hooks, "kill $$", print).exit_code == -signal.SIGTERM
    assert not has_exited(pids[0])
    hooks.close()
    assert has_exited(pids[0])


def test_a_hook_ends_if_ctl_is_killed(pids):
    program = f"import os, sys, {processes.__name__} as p; p.Processes().run(sys.argv[1:], None, os.environ, print)"
    with subprocess.Popen([sys.executable, "-uc", program, "sh", "-c", WITH_CHILD], stdout=subprocess.PIPE) as ctl:
        pids.append(int(ctl.stdout.readline()))
        ctl.kill()
    until(lambda: has_exited(pids[0]), "the hook has exited")


def test_a_process_in_its_own_session_keeps_running(hooks, pids):
    pids.append(int(run(hooks, "setsid sh -c 'echo $$; exec sleep 600 >/dev/null 2>&1' &", print).last_line))
    hooks.close()
    assert not has_exited(pids[0])


def test_a_missing_program_is_named(hooks):
    with pytest.raises(FileNotFoundError, match="/no/such/program"):
        hooks.run(["/no/such/program"], None, os.environ, print)


def test_a_hook_gets_its_directory_environment_and_input(hooks, tmp_path):
    script = 'read -r line; echo "$PWD $PYTHONHOME $line"'
    result = hooks.run(["/bin/sh", "-c", script], tmp_path, {"PYTHONHOME": "/elsewhere"}, print, "input\n")
    assert result == (0, f"{tmp_path} /elsewhere input")


def test_a_hook_can_read_the_terminal_and_ends_at_ctrl_c(pids):
    program = (
        f"import fcntl, os, sys, termios, {processes.__name__} as p; fcntl.ioctl(0, termios.TIOCSCTTY);"
        "p.Processes().run(sys.argv[1:], None, os.environ, print)"
    )
    script = f'read -r answer </dev/tty; echo "got $answer"; {WITH_CHILD}'
    command = ["env", "--default-signal=INT", sys.executable, "-uc", program, "sh", "-c", script]
    master, slave = os.openpty()
    with (
        os.fdopen(master, "wb", buffering=0) as keyboard,
        os.fdopen(slave, "rb") as terminal,
        closing(Child(command, stdin=terminal, stdout=subprocess.PIPE, start_new_session=True)) as ctl,
    ):
        keyboard.write(b"secret\n")
        assert ctl.stdout.readline() == b"got secret\n"
        pids.append(int(ctl.stdout.readline()))
        keyboard.write(b"\x03")
        until(lambda: has_exited(pids[0]), "the hook has exited")
        assert ctl.wait(60) == -signal.SIGINT
