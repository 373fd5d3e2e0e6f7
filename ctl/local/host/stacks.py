"""Gets the stacks of a running component, for ``ctl status --stacks``."""

import time
from pathlib import Path

from knarr.cri_runtime.pod.engine_record import read_engine_record
from knarr.ctl.local.host import processes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.nodes import nodes
from knarr.processes import liveness

TIMEOUT_S = 10.0
POLL_S = 0.05


def stacks_of(cluster: LocalCluster, name: str) -> str:
    """Return the stacks of the tasks and threads of the component ``name``. Raises LocalClusterError."""
    running = _python_processes(cluster)
    if name not in running:
        choice = f"choose one of {', '.join(running)}" if running else "'ctl up' starts the cluster"
        raise LocalClusterError(f"{name} is not a running component that can show its stacks: {choice}")
    try:
        return collect_stacks(*running[name])
    except OSError as err:
        raise LocalClusterError(f"cannot get the stacks of {name}: {err}") from err


def collect_stacks(pid: int, log: Path) -> str:
    """Have a process write its stacks to its log, and return them. Raises OSError.

    A process that is stuck in C code lists only its threads. That list is returned after the timeout.
    """
    with log.open(errors="replace") as file:
        file.seek(processes.log_size(log))
        liveness.request_stacks(pid)
        text = ""
        deadline = time.monotonic() + TIMEOUT_S
        while liveness.STACKS_END not in text and time.monotonic() < deadline:
            time.sleep(POLL_S)
            text += file.read()
    if not text:
        raise OSError(f"it wrote nothing to {log} within {TIMEOUT_S:g} s; check whether the disk is full or stalled")
    return text.partition(liveness.STACKS_END)[0]


def _python_processes(cluster: LocalCluster) -> dict[str, tuple[int, Path]]:
    """Return the pid and the log of each running component, except for Kubernetes' own programs."""
    layout = cluster.layout
    own = [component for component in components(cluster) if "-m" in component.argv]
    found = {name: (process.pid, layout.log(name)) for name, process in processes.find_all(own, layout).items()}
    for node in nodes(cluster.settings):
        record = read_engine_record(node.files(layout).runtime_state)
        if record.is_running():
            found[node.engine] = (record.pid, layout.log(node.runtime))
    return found
