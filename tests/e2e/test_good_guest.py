"""After any history of clusters, pods and containers, the host is as it was.

Each history has PID, cgroup, mount and network namespaces of its own. So a fault cannot harm the real host, and other
tests cannot disturb the comparison. ``KNARR_TEST_SEED`` selects other histories.
"""

import itertools
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.cgroups.files import remove_tree
from knarr.linux import procfs

pytestmark = [pytest.mark.root, pytest.mark.timeout(900), pytest.mark.needs("newuidmap", "busybox", "nft")]

ENDINGS = ("deletion", "stop", "restart", "logout", "crash", "killed_purge")
IN_CI = (("root", "kind", "deletion"), ("root", "up", "stop"), ("user", "up", "killed_purge"))


@pytest.fixture
def in_namespaces():
    """The prefix of a command that sees only its own processes and cgroups."""
    hierarchies = [mount for mount in procfs.mounts() if mount.filesystem in ("cgroup", "cgroup2")]
    cgroups = [Path(mount.target, f"good_guest_{os.getpid()}") for mount in hierarchies]
    for cgroup in cgroups:
        cgroup.mkdir()
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (cgroup.parent / name).exists():
                (cgroup / name).write_text((cgroup.parent / name).read_text())
    join = "".join(f"echo $$ >{cgroup}/cgroup.procs; " for cgroup in cgroups)
    remount = "".join(
        f"mount --bind {cgroup} /mnt; umount {cgroup.parent}; mount --move /mnt {cgroup.parent}; " for cgroup in cgroups
    )
    # On cgroup v2, a cgroup with processes cannot give controllers to its children.
    leaf = cgroups[0] / "shell"
    leave = f"mkdir {leaf}; echo $$ >{leaf}/cgroup.procs; " if len(cgroups) == 1 else ""
    init = shlex.quote(f'{remount}"$@"; exit')  # the shell stays, and reaps the orphans
    inner = shlex.quote(f'{leave}exec unshare --pid --kill-child --mount-proc sh -ec {init} sh "$@"')
    yield ["sh", "-ec", f'{join}exec unshare --cgroup sh -ec {inner} sh "$@"', "sh"]
    for cgroup in cgroups:
        until(lambda cgroup=cgroup: remove_tree(cgroup))


@pytest.mark.parametrize(
    ("who", "cluster", "ending"),
    [
        pytest.param(*case, marks=() if case in IN_CI else pytest.mark.long)
        for case in itertools.product(("root", "user"), ("kind", "up"), ENDINGS)
    ],
)
def test_the_host_is_as_it_was(in_namespaces, who, cluster, ending):
    history = [who, cluster, ending, os.environ.get("KNARR_TEST_SEED", "1")]
    argv = [*in_namespaces, sys.executable, "-m", "support.good_guest", *history]
    result = subprocess.run(argv, cwd=Path(__file__).parents[1], stderr=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, result.stderr
