"""Makes systemd stop the cluster gracefully at logout and shutdown.

Without ``--boot``, a cluster runs in a systemd scope. A scope has no stop command, so systemd would signal all of its
processes at once. This module adds a transient service that stops before the scope, and does what ``ctl down`` does.
That way, preStop hooks can still use the cluster's DNS and API.

If this fails, the pods' supervisors still stop the containers on SIGTERM (``cri_runtime/shim/termination.py``).
"""

import os
import shlex
import subprocess
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.host import systemd
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs

MANAGER = ("org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager")
NEEDED_UNITS = "network-online.target containerd.service"
"""The system's units that must still run while pods stop."""
VARIABLES = (*systemd.PYTHON_VARIABLES, "XDG_DATA_HOME", "XDG_RUNTIME_DIR")
"""The environment variables that the shutdown command needs to find knarr and the cluster's sockets."""


def start(layout: Layout, scope: str) -> bool:
    """Start a systemd service that shuts the cluster down before ``scope`` stops. Returns whether that worked."""
    return _run(start_command(layout, scope))


def start_command(layout: Layout, scope: str) -> list[str]:
    """Return the ``systemd-run`` command for a service that shuts the cluster down before ``scope`` stops."""
    user = ["--user"] if systemd.IS_USER_UNIT else []
    # The service also stops when the scope has ended by itself. By then another cluster may be running.
    is_active = shlex.join(["systemctl", *user, "--quiet", "is-active", scope])
    script = f"! {is_active} || exec {shlex.join(systemd.action('shutdown', layout))}"
    variables = {name: os.environ[name] for name in VARIABLES if name in os.environ} | {"KNARR_STOP": script}
    properties = {
        "Type": "oneshot",
        "RemainAfterExit": "yes",
        "BindsTo": scope,
        "After": scope if user else f"{scope} {NEEDED_UNITS}",
        "Before": systemd.unit_name(layout).replace("\\", "\\\\"),
        "ExecStop": "/bin/sh -c ${KNARR_STOP}",
        "TimeoutStopSec": "3min",
    }
    return [
        *("systemd-run", *user, "--quiet", "--collect", "--description=knarr cluster shutdown"),
        f"--unit=knarr-stop-{scope.removeprefix('knarr-').removesuffix('.scope')}.service",
        *(f"--property={name}={value}" for name, value in properties.items()),
        *(f"--setenv={name}={value}" for name, value in variables.items()),
        "/bin/true",
    ]


def can_leave_session() -> bool:
    """Return whether a cluster started from here should move into its own systemd scope.

    This is true for root in a login session or in knarr's Docker socket service, since neither stops a cluster
    gracefully.
    """
    if rootless_user() or not systemd.RUNNING.is_dir():
        return False
    try:
        groups = procfs.cgroups("self").values()
        is_on_host = all(Path(f"/proc/self/ns/{kind}").samefile(f"/proc/1/ns/{kind}") for kind in ("net", "mnt"))
    except OSError:
        return False
    return is_on_host and any(map(is_session, groups))


def is_session(cgroup: str) -> bool:
    """Return whether a cgroup belongs to a user's login, or to knarr's Docker socket service."""
    # WSL 2.9 puts systemd's cgroups below one of its own.
    return "/user.slice/" in cgroup or cgroup.endswith("/knarr-docker.service")


def leave_session(layout: Layout, supervisor_pid: int) -> None:
    """Move a newly started supervisor into its own systemd scope, so that root's cluster survives a logout."""
    if not can_leave_session():
        return
    scope = f"knarr-{supervisor_pid}.scope"
    properties = [
        ("PIDs", "au", "1", str(supervisor_pid)),
        ("Description", "s", "knarr cluster"),
        ("Delegate", "b", "true"),  # otherwise an OOM kill of one process stops the scope
        ("TasksMax", "t", str(2**64 - 1)),
        ("CollectMode", "s", "inactive-or-failed"),
    ]
    words = [word for entry in properties for word in entry]
    call = ["StartTransientUnit", "ssa(sv)a(sa(sv))", scope, "fail", str(len(properties)), *words, "0"]
    if _run(["busctl", "call", *MANAGER, *call]):
        start(layout, scope)  # it returns when the scope has started too


def _run(argv: list[str]) -> bool:
    try:
        return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False
