"""Pauses the processes of a test cluster while its workloads change, and checks that the cluster catches up."""

import json
import os
import random
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from knarr.linux import compat, procfs
from support.machines import Machine
from support.rootless_host import Computer
from support.waiting import until

IMAGE = "stalls.invalid/busybox:host"
RECOVERY_S = 60
COMMANDS = {
    "store": "-m knarr.raftstore ",
    "apiserver": "-m knarr.control apiserver ",
    "cri_runtime": "-m knarr.cri_runtime ",
    "kubelet": "-m knarr.control kubelet ",
    "proxy": "-m knarr.proxy ",
    "engine": "cri_runtime.engine --",
}
"""A part of each component's command line. The pids in ``ctl status`` may belong to another PID namespace."""
UNTIL_STOPPED = "trap 'exit 0' TERM; busybox sleep 9999 & wait"
FAIL_ONCE = f"echo started; [ -e /failed ] || {{ : >/failed; busybox sleep 3; exit 1; }}; {UNTIL_STOPPED}"


def _template(app: str, script: str, **spec: object) -> dict[str, Any]:
    container = {"name": "main", "image": IMAGE, "command": ["busybox", "sh", "-c", script]}
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": [container], **spec}}


def _object(version: str, kind: str, name: str, **spec: object) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _servers(kind: str, page: str, **spec: object) -> dict[str, Any]:
    name = kind.lower()
    template = _template(name, f"echo {page} >/index.html; busybox httpd -p 8080 -h /; {UNTIL_STOPPED}")
    return _object("apps/v1", kind, name, selector={"matchLabels": {"app": name}}, template=template, **spec)


def _job(name: str, script: str, completions: int = 1) -> dict[str, Any]:
    template = _template("job", script, restartPolicy="Never")
    return _object("batch/v1", "Job", name, template=template, completions=completions)


def _is_settled(obj: dict[str, Any]) -> bool:
    status = obj["status"]
    if obj["kind"] == "Pod":
        return "deletionTimestamp" not in obj["metadata"] and status["phase"] != "Pending"
    if obj["kind"] == "Job":
        return "completionTime" in status
    if status.get("observedGeneration") != obj["metadata"]["generation"]:
        return False
    if obj["kind"] == "DaemonSet":
        return status.get("updatedNumberScheduled") == status.get("numberReady") == 1
    counts = {status.get(field) for field in ("replicas", "updatedReplicas", "readyReplicas")}
    return counts == {obj["spec"]["replicas"]}


class Site:
    """A running cluster on a test host. All of the cluster's files are below ``directory``."""

    def __init__(self, host: Machine | Computer, directory: Path) -> None:
        self.host = host
        self.directory = directory
        self._round = 0
        self._variables = host.ctl("env")
        host.ctl("image", "from-host", "busybox", "--tag", IMAGE)
        self._change_workloads("first")
        until(self._has_settled, "the first workloads", 180, retry_on=AssertionError)

    def shell(self, script: str) -> str:
        """Run a script that can use kubectl and docker, and return its output. It must succeed."""
        return self.host.run("sh", "-ec", f"{self._variables}\n{script}", timeout=300).stdout

    def status(self) -> dict[str, list[str]]:
        """Return the cells of ``ctl status`` for each component, starting with STATUS."""
        lines = self.host.run("ctl", "status", check=False).stdout.split("\n\n")[0].splitlines()[1:]
        return {line.split()[0]: line.split(maxsplit=7)[1:] for line in lines}

    @contextmanager
    def paused(self, target: str) -> Iterator[None]:
        """Pause a component during the block. The target ``all`` includes the supervisor and the containers."""
        pids = self._all_pids() if target == "all" else self._pids(COMMANDS[target])
        assert pids, f"{target} is not running"
        with ExitStack() as stack:
            for pid in pids:
                with suppress(ProcessLookupError):
                    pidfd = compat.pidfd_open(pid)
                    stack.callback(_resume, pidfd)
                    compat.pidfd_send_signal(pidfd, signal.SIGSTOP)
            yield

    def check_recovery(self, target: str, pause_s: float) -> None:
        """Pause ``target`` in the middle of changes, and check that they finish in time, and that new work runs."""
        self._round += 1
        self.shell("docker ps")  # this starts the engine
        before = self.status()
        name = f"round-{self._round}"
        self.shell(f'docker run -d --name {name} --restart on-failure {IMAGE} busybox sh -c "{FAIL_ONCE}"')
        self._change_workloads(name)
        with ThreadPoolExecutor() as pool:
            client = pool.submit(self.shell, f"for n in 1 2 3; do docker run --rm {IMAGE} busybox echo $n; done")
            time.sleep(delay_s := random.uniform(0, 1))
            with self.paused(target):
                time.sleep(pause_s)
            resumed_at = time.monotonic()
            until(
                lambda: client.done() and self._has_settled() and self._has_restarted(name),
                f"the changes that began {delay_s:.2f} s before the pause",
                RECOVERY_S,
                retry_on=AssertionError,
            )
        print(f"{target} paused for {pause_s} s: caught up in {time.monotonic() - resumed_at:.1f} s")
        self._check_new_work(name)
        after = self.status()
        assert {cells[0] for cells in after.values()} == {"Healthy"}, after
        restarted = {component for component in before if int(after[component][5]) > int(before[component][5])}
        assert restarted <= ({target} if pause_s > RECOVERY_S else set()), after
        if not restarted & {"cri_runtime", "engine"}:  # their restart closes the connections of clients
            assert client.result().split() == ["1", "2", "3"]

    def _change_workloads(self, name: str) -> None:
        self._apply(
            _servers("Deployment", name, replicas=2 + self._round % 2),
            _servers("StatefulSet", name, replicas=2),
            _servers("DaemonSet", name),
            _job(name, "busybox sleep 1", completions=2),
            _object("v1", "Service", name, selector={"app": "deployment"}, ports=[{"port": 8080}]),
        )

    def _check_new_work(self, name: str) -> None:
        """Run a container, and a Job that needs the new Service to reach the new pods."""
        fetch = f"busybox timeout 3 busybox wget -qO- http://{name}:8080 | busybox grep -x {name}"
        self._apply(_job(f"after-{name}", f"until {fetch}; do busybox sleep 1; done"))
        assert self.shell(f"docker rm -f {name}; docker run --rm {IMAGE} busybox echo new").split() == [name, "new"]
        until(self._has_settled, "the new Job", RECOVERY_S, retry_on=AssertionError)
        self.shell(f"kubectl delete job/{name} job/after-{name} service/{name} --wait=false")

    def _apply(self, *objects: dict[str, Any]) -> None:
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.shell(f"kubectl apply --server-side --validate=false -f - <<'END'\n{manifest}\nEND")

    def _has_settled(self) -> bool:
        listed = self.shell("kubectl get deployments,statefulsets,daemonsets,jobs,pods -o json --request-timeout=10s")
        waiting = {
            obj["metadata"]["name"]: obj["status"] for obj in json.loads(listed)["items"] if not _is_settled(obj)
        }
        assert not waiting, waiting
        return True

    def _has_restarted(self, container: str) -> bool:
        """Check the container's output, because a restart of the runtime can reset its restart count."""
        state = self.shell(f"docker inspect -f '{{{{.State.Status}}}}' {container}; docker logs {container}")
        assert state.split() == ["running", "started", "started"], state
        return True

    def _pids(self, command: str) -> list[int]:
        """Return the processes of this cluster whose command lines contain ``command``."""
        found = []
        for pid in procfs.pids():
            with suppress(OSError):
                line = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ")
                if command in line and str(self.directory) in line:
                    found.append(pid)
        return found

    def _all_pids(self) -> list[int]:
        """Return the processes that use the cluster's mount namespace or its directory, and their descendants."""
        (store,) = self._pids(COMMANDS["store"])
        mounts = procfs.namespace(store, "mnt")
        assert mounts != procfs.namespace("self", "mnt"), "the cluster needs a mount namespace of its own"
        family = self._pids("")
        parents = {}
        for pid in {*procfs.pids()} - {*family}:
            with suppress(OSError):
                if procfs.namespace(pid, "mnt") == mounts:
                    family.append(pid)
                else:
                    parents[pid] = procfs.Stat(pid).parent
        for parent in family:
            family += [pid for pid in parents if parents[pid] == parent]
        return [pid for pid in family if _can_pause(pid)]


def _can_pause(pid: int) -> bool:
    """Return whether SIGSTOP has no more effect on a process than the sleep of its host would have."""
    with suppress(OSError):
        # A pod's supervisor deliberately fails a container that gets SIGSTOP during its setup.
        is_in_setup = procfs.name(pid) != "busybox" and procfs.name(procfs.Stat(pid).parent).startswith("pod:")
        # If pytest's process group had a stopped member, it would get SIGHUP when its parent exits.
        return not is_in_setup and os.getpgid(pid) != os.getpgrp()
    return False


def _resume(pidfd: int) -> None:
    with suppress(ProcessLookupError):  # it may have been replaced meanwhile
        compat.pidfd_send_signal(pidfd, signal.SIGCONT)
    os.close(pidfd)
