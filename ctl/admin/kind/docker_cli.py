"""Runs the user's ``docker`` command, so that ``ctl kind`` uses the same daemon as their scripts."""

import shutil
import subprocess
import sys

from knarr.ctl.lib.errors import CtlError


def run(*words: str) -> str:
    """The output of ``docker words...``. Without docker, ``ctl`` runs the command. Raises CtlError with its errors."""
    program = ["docker"] if shutil.which("docker") else [sys.executable, "-P", "-m", "knarr.ctl"]
    result = subprocess.run([*program, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CtlError(result.stderr.strip() or f"docker {' '.join(words)} exited with code {result.returncode}")
    return result.stdout


def published_address(container: str, port: int) -> str:
    """The address of the host at which a container publishes a TCP port; empty if it does not."""
    try:
        addresses = run("container", "port", container, f"{port}/tcp").split()
    except CtlError:
        return ""
    address = next((address for address in addresses if not address.startswith("[")), "")
    return address.replace("0.0.0.0:", "127.0.0.1:")
