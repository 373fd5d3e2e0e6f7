"""Skips the tests that this host cannot run. The user ID is no guide, because root in a container lacks privileges."""

import functools
import os
import subprocess
import sys
import tempfile

import pytest

from knarr.linux.privileges import PRIVILEGES
from support import skips

PROBE = """
import pathlib, sys
from knarr.ctl.local.doctor.checks import find_obstacles
from knarr.ctl.local.state.layout import Layout
for obstacle in find_obstacles(Layout(pathlib.Path(sys.argv[1])))[:1]:
    print(obstacle.finding.text)
"""
"""This runs in its own process, so that a test's patches cannot affect the result."""


def require_root() -> None:
    """Skip the test unless it may create namespaces, mounts, cgroups and devices. The marker ``root`` calls this."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if PRIVILEGES.is_confined:
        pytest.skip("needs root outside of a user namespace")
    require_containers()


def require_containers() -> None:
    """Skip the test unless this user can run containers, with their state in the temporary directory."""
    if not skips.is_strict() and (obstacle := _container_obstacle()):
        pytest.skip(f"needs containers: {obstacle}")


def require_user_namespaces() -> None:
    """Skip the test unless any program can become root in a user namespace, even without knarr's AppArmor profile."""
    if subprocess.run(["unshare", "--map-root-user", "--mount", "true"], capture_output=True).returncode:
        pytest.skip("this user may not create user namespaces")


@functools.cache
def _container_obstacle() -> str:
    with tempfile.TemporaryDirectory() as state_dir:
        return subprocess.check_output([sys.executable, "-P", "-c", PROBE, state_dir], text=True).strip()
