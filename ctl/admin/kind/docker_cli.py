"""Runs the user's ``docker`` command, so that ``ctl kind`` uses the same daemon as their scripts."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from subprocess import DEVNULL, PIPE

from knarr.containers.kind import NETWORK
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError


def run(*words: str) -> str:
    """The output of ``docker words...``. Without docker, ``ctl`` runs the command. Raises CtlError with its errors."""
    program = ["docker"] if shutil.which("docker") else [sys.executable, "-P", "-m", "knarr.ctl"]
    result = subprocess.run([*program, *words], stdin=DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CtlError(result.stderr.strip() or f"docker {' '.join(words)} exited with code {result.returncode}")
    return result.stdout


def daemon_socket() -> str:
    """The path of the socket of the daemon that ``run`` uses; empty if that is on another host, or unknown."""
    if not shutil.which("docker"):
        return str(Context().layout.engine_socket)
    try:
        endpoint = os.environ.get("DOCKER_HOST") or run("context", "inspect", "--format", "{{.Endpoints.docker.Host}}")
    except CtlError:
        return ""
    return endpoint.strip().removeprefix("unix://") if endpoint.startswith("unix://") else ""


@contextmanager
def creating_network(warn: Callable[[str], None]) -> Iterator[None]:
    """Create the network ``kind`` while the block runs, unless it exists. As with kind, it outlives the clusters."""
    if not shutil.which("docker"):
        yield
        return
    # A shell, because a process that enters the namespaces of a rootless cluster cannot have threads. The last check
    # is for two clusters that are created at once.
    exists = f"docker network inspect {NETWORK} 2>/dev/null"
    script = f"! docker version 2>/dev/null || {exists} || docker network create --driver bridge {NETWORK} || {exists}"
    with subprocess.Popen(["/bin/sh", "-c", script], stdin=DEVNULL, stdout=DEVNULL, stderr=PIPE, text=True) as shell:
        yield
        _, errors = shell.communicate()
    if shell.returncode:
        warn(f"cannot create the Docker network {NETWORK}: {errors.strip()}")
