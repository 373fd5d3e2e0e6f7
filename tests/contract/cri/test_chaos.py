"""SIGKILL at random times under load: afterwards the reported state is accurate and nothing has leaked.

``KNARR_CHAOS_KILLS`` sets the number of kills, and ``KNARR_CHAOS_SEED`` the random seed.
"""

import collections
import json
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.leftovers import pooled_sandboxes
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

KILLS = int(os.environ.get("KNARR_CHAOS_KILLS", "7"))
KILLS_PER_ROUND = 14
SECONDS_PER_KILL = 10 * int(os.environ.get("KNARR_TEST_PATIENCE", "1"))
VICTIMS = ("daemon", "daemon", "daemon", "supervisor", "init", "pause", "zygote", "spare")
EXPECTED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED, grpc.StatusCode.FAILED_PRECONDITION)
COMMANDS = ("sleep 1000", "exit 3", "echo hi; sleep 0.1")
TICKING = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.02; done"
EXIT_ON_REQUEST = "while [ ! -e /dev/shm/end ]; do sleep 0.02; done; exit 7"


class Load(threading.Thread):
    """Creates pods and removes most of them until stopped. Records errors that a kill does not explain."""

    def __init__(self, runtime: Any, seed: int) -> None:
        super().__init__()
        self.runtime = runtime
        self.random = random.Random(seed)
        self.over = threading.Event()
        self.surprises: list[str] = []

    def run(self) -> None:
        while not self.over.is_set():
            try:
                self._one_pod()
            except grpc.RpcError as err:
                # UNKNOWN means a failed start, here because a supervisor or the zygote was killed.
                if err.code() not in (*EXPECTED, grpc.StatusCode.UNKNOWN):
                    self.surprises.append(f"{err.code()}: {err.details()}")
                self.over.wait(0.02)
            except ValueError:  # the channel was closed: the daemon is restarting
                self.over.wait(0.02)

    def _one_pod(self) -> None:
        mode = self.random.choice((cri.POD, cri.CONTAINER))
        config = self.runtime.sandbox_config()
        config.linux.security_context.namespace_options.pid = mode
        sandbox = self.runtime.run_sandbox(config)

        def change(container: cri.ContainerConfig) -> None:
            container.linux.security_context.namespace_options.pid = mode

        container = self.runtime.run(sandbox, "sh", "-c", self.random.choice(COMMANDS), change=change)
        if self.random.random() < 0.5:
            self.runtime.exec(container, "true")
        if self.random.random() < 0.7:
            self.runtime.remove(sandbox[0])


class Survivor:
    """A pod whose processes are never killed: its containers keep running, with complete logs and exit codes."""

    def __init__(self, runtime: Any) -> None:
        self.runtime = runtime
        self.sandbox = runtime.run_sandbox()
        self.ticking = runtime.run(self.sandbox, "sh", "-c", TICKING, name="ticking")
        self.ending = runtime.run(self.sandbox, "sh", "-c", EXIT_ON_REQUEST, name="ending")
        self.before = runtime.status(self.ticking)
        self.processes = set(child_pids(supervisor := runtime.supervisor_of(self.sandbox[0]))) | {supervisor}

    def end_one(self) -> None:
        """Let one container exit by itself, whether or not a daemon is running. Idempotent."""
        (self.runtime.base / "state" / "pods" / self.sandbox[0] / "shared" / "shm" / "end").touch()

    def check(self) -> None:
        """Assert that the pod is intact."""
        assert self.runtime.status(self.ticking) == self.before
        assert self.runtime.exited(self.ending).exit_code == 7
        assert self.runtime.sh(self.ticking, "echo still here") == "still here"
        lines = Path(self.before.log_path).read_text().splitlines()
        assert [int(line.split()[3]) for line in lines] == list(range(1, len(lines) + 1))


def child_pids(pid: int) -> list[int]:
    try:
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def find_processes(runtime: Any, name: str) -> list[int]:
    """Return the runtime's processes, excluding containers, whose names have this prefix."""
    pids = []
    for pid in runtime.pids():
        try:
            if Path(f"/proc/{pid}/comm").read_text().startswith(name):
                pids.append(pid)
        except OSError:
            continue
    return pids


def is_pause(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text().startswith("pause")
    except OSError:
        return False


def candidates(runtime: Any, victim: str) -> Iterator[int]:
    """The processes that could be the victim."""
    if victim == "daemon":
        yield runtime.process.pid
    elif victim in ("zygote", "spare"):
        yield from find_processes(runtime, f"knarr-{victim}")
    else:
        for supervisor in find_processes(runtime, "pod:"):
            if victim == "supervisor":
                yield supervisor
                continue
            yield from (child for child in child_pids(supervisor) if is_pause(child) == (victim == "pause"))


def maybe_kill(runtime: Any, victim: str, spared: set[int], dice: random.Random, meanwhile: Callable[[], None]) -> bool:
    """Kill one process, or return False if there is none. A killed daemon is restarted after ``meanwhile``."""
    pids = sorted(set(candidates(runtime, victim)) - spared)
    if not pids:
        return False
    if victim == "daemon":
        runtime.kill()
        meanwhile()
        runtime.start()
        return True
    try:
        os.kill(dice.choice(pids), signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True


def stale_running_containers(runtime: Any) -> list[str]:
    """Return the containers that are reported as running although their process has exited."""
    ids = []
    running_filter = cri.ContainerFilter(state=cri.ContainerStateValue(state=cri.CONTAINER_RUNNING))
    for container in runtime.cri.ListContainers(cri.ListContainersRequest(filter=running_filter)).containers:
        request = cri.ContainerStatusRequest(container_id=container.id, verbose=True)
        try:
            pid = json.loads(runtime.cri.ContainerStatus(request).info["info"])["pid"]
        except grpc.RpcError:
            continue
        if pid and not Path(f"/proc/{pid}").exists():
            ids.append(container.id)
    return ids


def residue(runtime: Any) -> dict[str, object]:
    """Return the runtime's state on disk and in the packet filter, including addresses but not logs and images."""
    ahead = pooled_sandboxes(runtime.base / "state")
    places = [path for top in ("root", "state") for path in (runtime.base / top).rglob("*")]
    files = {
        str(path.relative_to(runtime.base))
        for path in places
        if ahead.isdisjoint(path.parts) and not (path.is_symlink() and str(path.readlink()) in ahead)
    }
    table = ["nft", "--stateless", "list", "table", "inet", f"knarr_{runtime.tag}"]
    return {
        "files": sorted(name for name in files if not name.startswith("root/images/")),
        "nft": subprocess.run(table, capture_output=True, text=True).stdout,
    }


@pytest.mark.timeout(130 + SECONDS_PER_KILL * KILLS)
def test_kill_at_random_times(own_runtime: Any) -> None:
    seed = int(os.environ.get("KNARR_CHAOS_SEED", str(random.randrange(10**6))))
    print(f"KNARR_CHAOS_SEED={seed}")
    dice = random.Random(seed)
    killed: collections.Counter[str] = collections.Counter()
    own_runtime.run(own_runtime.run_sandbox())
    own_runtime.remove_all()  # the first pod's shared files stay
    own_runtime.assert_clean()
    at_first = residue(own_runtime)

    def has_no_residue() -> bool:
        """A pooled sandbox looks like residue while it is being created."""
        assert residue(own_runtime) == at_first
        return True

    while killed.total() < KILLS:
        _round(own_runtime, dice, killed, min(KILLS_PER_ROUND, KILLS - killed.total()))
        until(has_no_residue, "the initial state", retry_on=(AssertionError, FileNotFoundError))
    print(dict(killed))
    assert KILLS < 100 or set(killed) == set(VICTIMS)  # a run in which one kind never died proves nothing about it


def _round(own_runtime: Any, dice: random.Random, killed: collections.Counter[str], kills: int) -> None:
    survivor = Survivor(own_runtime)
    loads = [Load(own_runtime, dice.randrange(10**9)) for _ in range(3)]
    for load in loads:
        load.start()
    while kills:
        time.sleep(dice.uniform(0.0, 0.4))  # the random timing is the point of the test
        victim = dice.choice(VICTIMS)
        if maybe_kill(own_runtime, victim, survivor.processes, dice, survivor.end_one):
            killed[victim] += 1
            kills -= 1
    survivor.end_one()
    for load in loads:
        load.over.set()
    for load in loads:
        load.join()
        assert load.surprises == []
    until(lambda: not stale_running_containers(own_runtime), "the truth about containers")
    survivor.check()
    own_runtime.remove_all()
    own_runtime.assert_clean()
