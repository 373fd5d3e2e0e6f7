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
