"""The program that systemd and the supervisor run: ``python -m knarr.ctl.admin.service ACTION DIR``.

Most actions start, stop or maintain the whole cluster. The following two run only a part of the cluster:

- ``runtime`` starts the node's container runtime.
- ``docker`` serves the Docker socket when systemd activates that socket.

If the cluster runs as a system unit, the supervisor is the unit's main process, and systemd passes the supervisor's pid
to this program in MAINPID. A user unit has no main process.
"""

import asyncio
import os
import sys
from pathlib import Path

from knarr.containers.stop_plan import TIMEOUT_S
from knarr.ctl.admin.certificate_renewal import renew_certificates
from knarr.ctl.admin.down import bring_down
from knarr.ctl.admin.up import bring_up
from knarr.ctl.client.revival import needs_revival
from knarr.ctl.lib.errors import report
from knarr.ctl.local.host import docker_socket, http_api, supervisor_client
from knarr.ctl.local.host.processes import identify
from knarr.ctl.local.host.rootless.isolation import Need
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.host.runtime import ACTION, ensure_runtime
from knarr.ctl.local.host.systemd import IS_USER_UNIT, read_environment
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.losses import loss_warnings
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.upstream import choice
from knarr.linux.host_access import is_lima

LIMA_TIMEOUT_S = 15
"""The longest grace period at a shutdown under Lima, which cuts the power after 30 seconds. In the remaining time, the
store must stop, and the system must write its files to the disk."""


def start(layout: Layout) -> None:
    """Start the cluster when the host boots, or when systemd has restarted the supervisor.

    A system unit does nothing if the supervisor has since been stopped, or already manages components. In the latter
    case, a command such as ``ctl image build`` started the unit, and may not want the whole cluster.
    """
    for name, value in read_environment(layout).items():
        os.environ.setdefault(name, value)
    with exclusive(layout):
        if IS_USER_UNIT or (_is_supervisor_alive() and not supervisor_client.history(layout)):
            _start_as_before(layout)


def revive(layout: Layout) -> None:
    """Start a cluster that was killed, unless another command has started or stopped it in the meantime."""
    with exclusive(layout):
        if needs_revival(str(layout.state_dir)):
            print(f"The cluster in {layout.state_dir} was killed: starting it again.", file=sys.stderr, flush=True)
            with unfinished.recorded(layout.state_dir, unfinished.UP):
                _start_as_before(layout)


def _start_as_before(layout: Layout) -> None:
    for warning in loss_warnings(layout):
        print(warning, file=sys.stderr)
    settings = resolve_settings(layout, **choice.choose(layout, {}))
    bring_up(LocalCluster(layout, http_api.decide(LocalCluster(layout, settings), None)[0]), print)
    unfinished.settle(layout.state_dir, unfinished.UP)


def stop(layout: Layout) -> None:
    """Stop the cluster when its systemd unit is stopped, but not when only the supervisor has exited."""
    if IS_USER_UNIT or _is_supervisor_alive():
        shutdown(layout)


def shutdown(layout: Layout) -> None:
    """Stop the cluster. This runs when the user logs out or the host shuts down."""
    if layout.settings.exists():
        with exclusive(layout):
            if layout.settings.exists():  # otherwise 'ctl down --purge' had the lock
                bring_down(layout, print, timeout_s=LIMA_TIMEOUT_S if is_lima() else TIMEOUT_S)
                unfinished.settle(layout.state_dir, unfinished.DOWN)


def follow(layout: Layout) -> None:
    """Apply the host's new address, or the cluster's new range for load balancers."""
    with exclusive(layout):
        if supervisor_client.running(layout):  # otherwise 'ctl down' had the lock
            bring_up(LocalCluster(layout, resolve_settings(layout)), print)


def renew(layout: Layout) -> None:
    """Renew the certificates that are due."""
    with exclusive(layout):
        if supervisor_client.running(layout):  # otherwise 'ctl down' had the lock
            renew_certificates(layout)


def _is_supervisor_alive() -> bool:
    pid = os.environ.get("MAINPID", "")
    return pid.isdigit() and identify(int(pid)) is not None


def main() -> None:
    """Run the action that is given on the command line."""
    action, state_dir = sys.argv[1:]
    try:
        if action == "docker":
            return asyncio.run(docker_socket.serve_socket(Layout(Path(state_dir))))
        need = {"start": Need.PODS, "revive": Need.PODS, "runtime": Need.CONTAINERS}.get(action, Need.NOTHING)
        with inside(layout := Layout(Path(state_dir)), ACTION, need=need):
            actions = {"start": start, "stop": stop, "shutdown": shutdown, "follow": follow, "renew": renew}
            {**actions, "revive": revive, "runtime": ensure_runtime}[action](layout)
    except BaseException as err:  # top level: every failure becomes one line and an exit code
        sys.exit(report(err))


if __name__ == "__main__":
    main()
