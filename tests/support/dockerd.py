"""A real dockerd, which ``tests/judges.sh`` unpacks, in namespaces where it changes nothing of the host."""

import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import docker

from knarr.cri_runtime.cgroups import detect
from support.waiting import TIMEOUT_FACTOR, until

PROGRAMS = Path(sys.prefix, "dockerd", "bin")
SETUP = "ip link set lo up; mount --make-rshared /; mount -t tmpfs tmpfs /run"
"""The namespaces resemble a host with systemd, whose mounts are shared. The host's /run may have Docker's sockets."""


def major_version() -> int | None:
    """The major version of dockerd; None if it is not unpacked, or does not run on this host."""
    if not (PROGRAMS / "dockerd").exists():
        return None
    result = subprocess.run([PROGRAMS / "dockerd", "--version"], capture_output=True, text=True)
    return None if result.returncode else int(result.stdout.split()[2].partition(".")[0])


@contextmanager
def private_host() -> Iterator[int]:
    """Create namespaces for the network, mounts, IPC and the host name. Yields the pid of a process in them."""
    command = ["unshare", "--net", "--mount", "--ipc", "--uts", "sh", "-ec", f"{SETUP}; echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as keeper:
        assert keeper.stdout.readline()
        yield keeper.pid


def enter(host_pid: int) -> list[str]:
    """The prefix of a command that runs in the namespaces of :func:`private_host`."""
    return ["nsenter", f"--target={host_pid}", "--net", "--mount", "--ipc", "--uts"]


@contextmanager
def running(host_pid: int, *options: str) -> Iterator[str]:
    """Run dockerd with ``options`` in the namespaces of :func:`private_host`. Yields its DOCKER_HOST."""
    with ExitStack() as stack:
        base = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kd", dir="/tmp")))
        cgroup = f"/knarr-test-{secrets.token_hex(4)}"
        stack.callback(detect().remove, cgroup)
        host = f"unix://{base}/docker.sock"
        (base / "daemon.json").write_text("{}")
        flags = [f"--host={host}", f"--config-file={base}/daemon.json", f"--data-root={base}/data"]
        flags += [f"--cgroup-parent={cgroup}", "--exec-opt=native.cgroupdriver=cgroupfs"]
        flags += [f"--init-path={PROGRAMS}/tini-static", f"--userland-proxy-path={PROGRAMS}/docker-proxy"]
        if not Path("/opt/containerd").exists():  # containerd creates it
            directories = ["/opt/containerd/bin", "/opt/containerd/lib", "/opt/containerd"]
            stack.callback(subprocess.run, ["rmdir", *directories], capture_output=True)
        environment = {**os.environ, "PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
        log = stack.enter_context((base / "log").open("w"))
        command = [*enter(host_pid), PROGRAMS / "dockerd", *flags, *options]
        process = stack.enter_context(subprocess.Popen(command, env=environment, stdout=log, stderr=log))
        stack.callback(process.terminate)
        with docker.APIClient(host, version="1.44", timeout=90 * TIMEOUT_FACTOR) as api:
            until(lambda: process.poll() is not None or api.ping(), "dockerd", retry_on=OSError)
            assert process.poll() is None, (base / "log").read_text()
            try:
                yield host
            finally:
                for container in api.containers(all=True):
                    api.remove_container(container, force=True)
