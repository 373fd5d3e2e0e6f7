"""Has systemd run ``ctl down`` at logout and shutdown, before it signals the cluster's processes.

Without ``--boot`` a cluster runs in a scope, which has no stop command: systemd would signal all of its processes at
once. So a transient service is ordered after the scope, which means that it stops first, and its stop command does the
work. Hooks then still have the cluster's DNS and API, and the containers of a rootless cluster, which are in the scope,
get no signal out of turn.

If any of this fails, the pods' supervisors still stop the containers on SIGTERM (``cri_runtime/shim/termination.py``).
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
"""The stop command needs these to find knarr and the cluster's sockets."""


def start(layout: Layout, scope: str) -> bool:
    """Start the service that stops the cluster before ``scope``. Returns whether that succeeded."""
    return _run(start_command(layout, scope))


def start_command(layout: Layout, scope: str) -> list[str]:
    """The command line that starts this service."""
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
    """Whether this is root in the host's namespaces, in a unit that would not stop a cluster gracefully.

    That is a login, or the service of Docker's socket. A cluster that another service starts stays in that service.
    """
    if rootless_user() or not systemd.RUNNING.is_dir():
        return False
    try:
        groups = procfs.cgroups("self").values()
        is_on_host = all(Path(f"/proc/self/ns/{kind}").samefile(f"/proc/1/ns/{kind}") for kind in ("net", "mnt"))
    except OSError:
        return False
    return is_on_host and any(
        path.startswith("/user.slice/") or path.endswith("/knarr-docker.service") for path in groups
    )


def leave_session(layout: Layout, supervisor_pid: int) -> None:
    """Move root's new supervisor, and so all that it will start, into a scope that lasts until the host shuts down.

    At logout systemd may kill the processes of a login without warning, such as those of ``sudo`` in a terminal.
    """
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
