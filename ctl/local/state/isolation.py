"""Describes what differs for ``ctl`` between a node with namespaces and a node that isolates containers with ptrace(2).

Commands get an ``Isolation`` from ``Settings.isolation``, ``last_isolation`` or ``current_isolation``, and never ask
which kind it is. If a command must act differently, add an attribute or a method here. The choice between the two is
made in ``host/rootless/isolation.py``.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from knarr.ctl.local.state.layout import Layout
lazy from knarr.ctl.lib.errors import CtlError
lazy from knarr.linux import procfs, ptrace_mode
lazy from knarr.network.loopback.addresses import PASSWORD, TABLE
lazy from knarr.network.loopback.cluster import gateway_on_host

ISOLATION_VARIABLE = "KNARR_ISOLATION"
NOT_A_SANDBOX = "does not contain hostile images"


class Isolation:
    """How a node isolates its containers. This base class describes a node with namespaces, with or without root."""

    needs_privileges = True
    """Whether the node runs as root, or as the root of a user namespace, and needs a kernel that lets it mount."""
    has_bridges = True
    """Whether pods have addresses in the kernel, so that the node creates bridges, routes and firewall rules."""
    has_cgroups = True
    opens_ports_on_host = False
    """Whether the proxy and the Docker engine open their ports on the host's loopback interface themselves."""
    limitations = ""
    """A note about what a new cluster cannot do with this isolation."""

    def announcement(self) -> str:
        """Return the message that tells the user about an unusual isolation, or an empty string."""
        return ""

    def lacking(self, is_rootless: bool) -> str:
        """Return what the node would need so that the host reaches its addresses: "root", "namespaces" or ""."""
        return "root" if is_rootless else ""

    def address_table(self, layout: Layout) -> str:
        """Return the directory in which components translate the addresses of pods, or "" if they need none."""
        return ""

    def address_on_host(self, gateway: str) -> str:
        """Return the address on which a program of the host listens, so that a node's pods reach it at ``gateway``."""
        return gateway

    def command_in_network(self, layout: Layout, command: list[str]) -> list[str]:
        """Return a command line that runs ``command`` so that it reaches pods and Services. Raises CtlError."""
        return command

    def belongs_to_caller(self, layout: Layout) -> bool:
        """Return whether this user runs the node directly. A rootless node has its own record, ``Layout.rootless``."""
        return False

    def variables(self) -> dict[str, str]:
        """Return the environment variables that pass this isolation on to the node's processes."""
        return {}

    def prepare_for_volumes(self) -> None:
        """Make this process read and write the owners of files as the node does. This cannot be undone."""

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Make this the isolation of the processes that are started inside the block, if they have none yet."""
        added = {name: value for name, value in self.variables().items() if not os.environ.get(name)}
        os.environ.update(added)
        try:
            yield
        finally:
            for name in added:
                del os.environ[name]


class Ptrace(Isolation):
    """A node without namespaces, whose containers are traced."""

    needs_privileges = False
    has_bridges = False
    has_cgroups = False
    opens_ports_on_host = True
    limitations = (
        "Without namespaces, privileged pods are refused, CPU limits are not enforced, and this host reaches Services "
        "through 'ctl url' or 'ctl enter'."
    )

    def announcement(self) -> str:
        is_forced = os.environ.get(ISOLATION_VARIABLE) == "ptrace"
        reason = f"{ISOLATION_VARIABLE} is ptrace" if is_forced else "they cannot have namespaces here"
        return f"knarr isolates containers with ptrace, because {reason}. This isolation {NOT_A_SANDBOX}."

    def lacking(self, is_rootless: bool) -> str:
        return "namespaces"

    def address_table(self, layout: Layout) -> str:
        return str(layout.runtime_state / TABLE)

    def address_on_host(self, gateway: str) -> str:
        return gateway_on_host(gateway)

    def command_in_network(self, layout: Layout, command: list[str]) -> list[str]:
        table = layout.runtime_state / TABLE
        if not (table / PASSWORD).is_symlink():
            raise CtlError(f"the cluster in {layout.state_dir} is not running: start it with 'ctl up'")
        tracer = "knarr.cri_runtime.ptrace_isolation.host_program"
        return [sys.executable, "-P", "-m", tracer, str(table.absolute()), *command]

    def belongs_to_caller(self, layout: Layout) -> bool:
        return os.access(ptrace_marker(layout), os.W_OK)

    def variables(self) -> dict[str, str]:
        return {ptrace_mode.PTRACE_VARIABLE: "1"}

    def prepare_for_volumes(self) -> None:
        ptrace_mode.enter()


WITH_PTRACE, WITHOUT_PTRACE = Ptrace(), Isolation()


def current_isolation() -> Isolation:
    """Return the isolation that this command has chosen, or that it has inherited from the command that started it."""
    return WITH_PTRACE if ptrace_mode.is_requested() else WITHOUT_PTRACE


def last_isolation(layout: Layout) -> Isolation:
    """Return the isolation that the node used when it last started.

    This can differ from ``Settings.isolation``, because Docker containers may use ptrace while the pods of the same
    node are waiting for their namespaces.
    """
    return WITH_PTRACE if os.access(ptrace_marker(layout), os.F_OK) else WITHOUT_PTRACE


def isolation_of_process(pid: int) -> Isolation:
    """Return the isolation of the node to which a running component belongs."""
    with suppress(OSError):
        if procfs.environment(pid).get(ptrace_mode.PTRACE_VARIABLE):
            return WITH_PTRACE
    return WITHOUT_PTRACE


def ptrace_marker(layout: Layout) -> Path:
    """Return the path of a file that exists if the node had no namespaces when it last started."""
    return layout.state_dir / ".scratch-ptrace"


def isolation_records(layout: Layout) -> tuple[Path, ...]:
    """Return the paths of the files in which a node can record its isolation."""
    return layout.rootless, ptrace_marker(layout)


def helper_environment(layout: Layout) -> dict[str, str]:
    """Return the environment for a helper process that reads or writes the node's layers or volumes."""
    return {**os.environ, **last_isolation(layout).variables()}


def user_environment() -> dict[str, str]:
    """Return the environment for a user's command, which may use other clusters and so must not inherit the choice."""
    return {name: value for name, value in os.environ.items() if name != ptrace_mode.PTRACE_VARIABLE}
