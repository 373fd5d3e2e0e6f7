"""Skips the tests that this host cannot run. The user ID is no guide, because root in a container lacks privileges."""

import functools
import os
import subprocess
import sys
import tempfile

import pytest

from knarr.linux import procfs
from knarr.linux.privileges import PRIVILEGES, may_isolate
from support import skips

FILE_CAPABILITIES = 0b11011
"""CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER and CAP_FSETID."""
PROBE = """
import pathlib, sys
from knarr.ctl.local.doctor.checks import find_obstacles
from knarr.ctl.local.state.layout import Layout
for obstacle in find_obstacles(Layout(pathlib.Path(sys.argv[1])))[:1]:
    print(obstacle.finding.text)
"""
"""This runs in its own process, so that a test's patches cannot affect the result."""


def require_root(privileged: bool = True) -> None:
    """Skip the test unless it may create namespaces, mounts, cgroups and devices. The marker ``root`` calls this.

    If ``privileged`` is false, the test only handles other users' files, as root may in a default Docker container.
    """
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if PRIVILEGES.is_confined:
        pytest.skip("needs root outside of a user namespace")
    may_handle_files = int(procfs.status("self")["CapEff"], 16) & FILE_CAPABILITIES == FILE_CAPABILITIES
    if privileged or may_isolate() or not may_handle_files:  # with more capabilities, knarr may use them
        require_containers()


def require_containers() -> None:
    """Skip the test unless this user can run containers, with their state in the temporary directory."""
    if not skips.is_strict() and (obstacle := _container_obstacle()):
        pytest.skip(f"needs containers: {obstacle}")


@functools.cache
def _container_obstacle() -> str:
    with tempfile.TemporaryDirectory() as state_dir:
        return subprocess.check_output([sys.executable, "-P", "-c", PROBE, state_dir], text=True).strip()
