"""``ctl demo`` and ``ctl up`` on hosts that cannot run containers. ``tests/fresh.py`` tries whole hosts."""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

pytestmark = [pytest.mark.root, pytest.mark.needs("ip"), pytest.mark.timeout(300)]

WITHOUT_CAPABILITIES = ("setpriv", "--bounding-set=-sys_admin,-net_admin")
NEW_HOST = ("unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc")
OTHER_CLUSTER = {"KUBECONFIG": "/nonexistent", "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "1"}


@pytest.fixture
def state_dir():
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # a short path, for Unix sockets
        yield Path(directory, "state")


def ctl(prefix, state_dir, *words):
    command = [*prefix, sys.executable, "-m", "knarr.ctl", "--state-dir", state_dir, *words]
    return subprocess.run(command, env=os.environ | OTHER_CLUSTER, capture_output=True, text=True)


def test_the_demo_falls_back_to_simulated_nodes_and_says_so(state_dir):
    result = ctl(WITHOUT_CAPABILITIES, state_dir, "demo")
    assert result.returncode == 0, result.stdout + result.stderr
    first, cause, remedy, *others, last = result.stdout.splitlines()
    assert first.startswith("No container will run") and last.startswith("No container ran. All 6 steps passed")
    assert "not permitted to create namespaces" in cause and remedy in others
    assert not state_dir.exists() and not Path(re.search("KNARR_STATE_DIR=(.*)", result.stdout)[1]).exists()


def test_the_demo_fails_if_containers_are_required(state_dir):
    result = ctl(WITHOUT_CAPABILITIES, state_dir, "demo", "--containers")
    assert (result.returncode, result.stdout) == (1, "") and "not permitted to create namespaces" in result.stderr


@pytest.mark.parametrize(
    "restriction, cause",
    [
        ("mount --bind -o ro /proc/sys /proc/sys", "not permitted to use its own /proc"),
        ("umount --lazy /sys/fs/cgroup", "no control groups are mounted"),
        ("ulimit -n 256", "only 256 open files"),
    ],
)
def test_up_fails_before_it_starts_anything_and_a_purge_still_works(state_dir, restriction, cause):
    host = [*NEW_HOST, "sh", "-ec", f'mount -t tmpfs none /run; ip link set lo up; {restriction}; exec "$@"', "sh"]
    result = ctl(host, state_dir, "up")
    assert (result.returncode, result.stdout) == (1, "") and cause in result.stderr
    assert ctl(host, state_dir, "down", "--purge").returncode == 0 and not state_dir.exists()
