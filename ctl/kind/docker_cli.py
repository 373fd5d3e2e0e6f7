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
from knarr.processes.child import Child


def run(*words: str) -> str:
    """Run a docker command and return its output, using ``ctl`` if docker is not installed. Raises CtlError."""
    program = ["docker"] if shutil.which("docker") else [sys.executable, "-P", "-m", "knarr.ctl"]
    result = subprocess.run([*program, *words], stdin=DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CtlError(result.stderr.strip() or f"docker {' '.join(words)} exited with code {result.returncode}")
    return result.stdout


def daemon_socket() -> str:
    """Return the socket path of the user's Docker daemon, or an empty string if the daemon is remote or unknown."""
    if not shutil.which("docker"):
        return str(Context().layout.engine_socket)
    try:
        endpoint = os.environ.get("DOCKER_HOST") or run("context", "inspect", "--format", "{{.Endpoints.docker.Host}}")
    except CtlError:
        return ""
    return endpoint.strip().removeprefix("unix://") if endpoint.startswith("unix://") else ""


@contextmanager
def creating_network(warn: Callable[[str], None]) -> Iterator[None]:
    """Create the Docker network ``kind``, if it is missing, in parallel with the ``with`` block.

    As with kind, the network remains after clusters are deleted.
    """
    if not shutil.which("docker"):
        yield
        return
    # Use a shell instead of a thread, because a process with threads cannot enter a rootless cluster's namespaces. The
    # final check handles two clusters being created at once.
    exists = f"docker network inspect {NETWORK} 2>/dev/null"
    script = f"! docker version 2>/dev/null || {exists} || docker network create --driver bridge {NETWORK} || {exists}"
    with Child(["/bin/sh", "-c", script], stdin=DEVNULL, stdout=DEVNULL, stderr=PIPE, text=True) as shell:
        yield
        _, errors = shell.communicate()
    if shell.returncode:
        warn(f"cannot create the Docker network {NETWORK}: {errors.strip()}")
