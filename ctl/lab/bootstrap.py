"""Forms one cluster from the machines, as a user would: the first one runs ``ctl up``, and the others join."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from knarr.ctl.lab.lab import Lab
from knarr.ctl.lab.machine import Machine
from knarr.ctl.local.state.errors import LocalClusterError

LAN_FIRST, LAN_BITS = 240, 28
"""The last octet and the prefix length of the lab's address range for LoadBalancer Services."""

HA_CONTROL_PLANES = 3
"""The number of control planes that a cluster needs to survive the loss of any one machine."""


def default_control_planes(machines: int) -> int:
    """The default number of control planes for this many machines."""
    return HA_CONTROL_PLANES if machines >= HA_CONTROL_PLANES else 1


def form(lab: Lab, planes: int, report: Callable[[str], None]) -> None:
    """Start the machines that are already in a cluster, and join the others. The first ``planes`` are control planes.

    Raises LocalClusterError.
    """
    running = lab.running()
    known = [machine for machine in running if machine.layout.settings.exists()]
    with ThreadPoolExecutor(max(len(known), 1)) as pool:  # control planes need each other to start
        for line in pool.map(start, known):
            report(line)
    for number, machine in enumerate(running):
        if machine in known:
            continue
        if not known:
            lan = f"{lab.network.rpartition('.')[0]}.{LAN_FIRST}/{LAN_BITS}"
            report(_run_for_summary(machine, "up", f"--load-balancer-range={lan}"))
        else:
            token_command = ["token", "create", *(["--control-plane"] if number < planes else [])]
            report(_run_for_summary(machine, *run(known[0], *token_command).split()[1:]))
        known.append(machine)
    lab.announce()


def start(machine: Machine) -> str:
    """Start a machine's stopped components. Returns the summary line of ``ctl up``. Raises LocalClusterError."""
    return _run_for_summary(machine, "up")


def run(machine: Machine, *words: str) -> str:
    """Run a ``ctl`` command on a machine, and return its output. Raises LocalClusterError if it fails."""
    result = machine.run("ctl", *words)
    if result.returncode:
        raise LocalClusterError(f"machine {machine.name}: {result.stderr.strip().removeprefix('error: ')}")
    return result.stdout


def _run_for_summary(machine: Machine, *words: str) -> str:
    """Run a ``ctl`` command on a machine, and return its summary line."""
    lines = run(machine, *words).splitlines()
    summaries = [line for line in lines if line.startswith(("up in", "joined in", "already up"))]
    return f"{machine.name}: {summaries[0].partition(' (')[0]}"
