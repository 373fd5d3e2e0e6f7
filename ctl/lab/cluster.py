"""A cluster as an object, for tests, notebooks and scripts.

Use it as in ``with Cluster(nodes=3) as cluster: cluster.ctl("apply", "-f", "app.yaml")``. A cluster has its own
directory, ports and networks, runs alongside other clusters, and leaves nothing behind.

``Cluster(machines=3)`` runs on several simulated machines (``knarr.ctl.lab``). They can be cut off from each other,
paused or killed, as in ``cluster.kill("a")``.
"""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Self

from knarr.ctl.client.client_class import client_class
from knarr.ctl.client.context import environment_for
from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.doctor.checks import can_hold_containers
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.host.port_offset import free_offset, release_offset
from knarr.ctl.local.host.ports import PORT_OFFSETS
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.setting_fields import NODE_PORT_CHOICES
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.local.upstream.download import resolve_programs
from knarr.installation import installed, portable
lazy from knarr.control.client import Client
lazy from knarr.ctl.lab import bootstrap, lab
lazy from knarr.ctl.lab.bootstrap import start
lazy from knarr.ctl.lab.lab import Lab
lazy from knarr.ctl.lab.machine import Machine

OFFSETS = PORT_OFFSETS[37:]
"""Port offsets to choose from, above the ports of the default cluster."""
NODE_PORTS_VARIABLE = "KNARR_TEST_NODE_PORTS"


class Cluster:
    """A local cluster that starts when a ``with`` block is entered, and is removed when the block ends.

    ``nodes`` is the number of nodes. If ``rest`` is true, the cluster also serves Kubernetes' HTTP API, for kubectl and
    client libraries.

    ``state_dir`` defaults to a temporary directory in /tmp. If /tmp cannot store containers' files, the temporary
    directory is created next to the default cluster's state directory instead.

    If ``restart`` is true, components that die are restarted. Otherwise they stay stopped until ``up()``, so that a
    test can observe the failure.

    ``machines`` starts that many simulated machines, named a, b, c and so on, with one node each. ``control_planes``
    is the number of machines that run the control plane. It defaults to 3, or to 1 if there are fewer than three
    machines. A cluster of machines always serves the HTTP API and restarts components that die.

    ``node_specs`` sets the sizes, labels and taints of the nodes, in the format of ``ctl up --node-spec``.

    ``kubernetes`` is a version or a directory. It selects Kubernetes' own control plane, like ``ctl up --kubernetes``.

    Node ports listen on loopback, unless the environment variable ``KNARR_TEST_NODE_PORTS`` is ``all``.
    """

    def __init__(
        self,
        nodes: int = 1,
        rest: bool = False,
        state_dir: Path | None = None,
        restart: bool = False,
        machines: int = 0,
        control_planes: int = 0,
        node_specs: Sequence[str] = (),
        kubernetes: str | Path | None = None,
    ) -> None:
        if not portable.LINUX:
            raise CtlError(portable.needs_linux("knarr.Cluster"))
        if machines and kubernetes:
            raise CtlError("'kubernetes' is for a cluster on one host: omit it, or omit 'machines'")
        self._kubernetes_dir, version = resolve_programs(kubernetes)
        self.kubernetes_version = version
        """The upstream Kubernetes version, or an empty string for knarr's control plane."""
        self.node_specs = [node_specs] if isinstance(node_specs, str) else list(node_specs)
        if machines and node_specs:
            raise CtlError("'node_specs' is for the nodes of one host: omit it, or omit 'machines'")
        self._node_ports = os.environ.get(NODE_PORTS_VARIABLE) or "loopback"
        if self._node_ports not in NODE_PORT_CHOICES:
            raise CtlError(f"{NODE_PORTS_VARIABLE}={self._node_ports} is invalid: set it to all or loopback")
        self.nodes = machines or nodes
        self.rest = rest or bool(kubernetes)
        self.restart = restart
        self.machines = machines
        self.control_planes = control_planes
        if machines and nodes > 1:
            raise CtlError("each machine has one node: specify either 'nodes' or 'machines'")
        self.state_dir = state_dir or Path(tempfile.mkdtemp(prefix="knarr-", dir=_temporary_parent()))
        """The directory that holds the cluster's files."""
        self._is_temporary = state_dir is None
        self._lab: Lab | None = None
        if machines:
            self._lab = lab.Lab(self.state_dir)
        self.layout = Layout(self.state_dir / "a" / "state" if machines else self.state_dir)
        self.port_offset = 0
        """The number that is added to the cluster's default ports, as with ``ctl up --port-offset``."""

    def __enter__(self) -> Self:
        """Start the cluster. If that fails, remove it and raise CtlError."""
        if not defaults.rootless_user():  # members of the docker group must be able to reach the engine's socket
            self.state_dir.chmod(0o755)
        try:
            self.port_offset = 0 if self._lab else free_offset(self.layout, OFFSETS)
            self.up()
        except BaseException:
            # If the start failed early, 'ctl down' fails too, because the directory contains only images. Ignore that
            # failure, so that the caller sees why the start failed.
            with nullcontext() if self._lab or self.layout.settings.exists() else suppress(CtlError):
                self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the cluster and remove its directory."""
        self.close()

    def up(self) -> str:
        """Start the components that are stopped, like ``ctl up``, and machines that are off."""
        if self._lab:
            lines: list[str] = []
            self._lab.start(self.machines)
            bootstrap.form(
                self._lab, self.control_planes or bootstrap.default_control_planes(self.machines), lines.append
            )
            return "\n".join(lines)
        flags = ["--rest" if self.rest else "--no-rest", f"--node-ports={self._node_ports}"]
        flags.append("--restart" if self.restart else "--no-restart")
        flags += [f"--node-spec={text}" for text in self.node_specs]
        if self._kubernetes_dir:
            flags.append(f"--kubernetes={self._kubernetes_dir}")
        return self.ctl("up", f"--port-offset={self.port_offset}", f"--nodes={self.nodes}", *flags)

    def close(self) -> None:
        """Stop the cluster and remove its directory. Raises CtlError if something remains."""
        if self._lab:
            self._lab.remove()
            return self._remove_temporary()
        try:
            self.ctl("down", "--purge")
        finally:
            release_offset(self.port_offset)
            if not self.layout.settings.exists():  # or else the next 'ctl down' needs them to find what still runs
                self._remove_temporary()

    def _remove_temporary(self) -> None:
        """Remove the state directory, unless the caller supplied it."""
        if self._is_temporary:
            shutil.rmtree(self.state_dir, ignore_errors=True)

    # -- using it ------------------------------------------------------------------------------------------------

    def run(
        self, *words: str, stdin: str | None = None, timeout_s: float = 120, machine: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run ``ctl words...`` and return the finished process, even if it failed.

        ``machine`` selects the machine that runs the command, and defaults to the first running machine.
        """
        if self._lab or machine:
            return self._pick_machine(machine).run("ctl", *words, stdin=stdin, timeout=timeout_s)
        return subprocess.run(
            [installed.python, "-P", "-m", "knarr.ctl", *words],
            env=environment_for(self.state_dir),
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            capture_output=True,
            text=True,
            timeout=timeout_s,
        )

    def ctl(self, *words: str, stdin: str | None = None, machine: str = "") -> str:
        """Run ``ctl words...`` as ``run`` does, and return its standard output. Raises CtlError if it fails."""
        result = self.run(*words, stdin=stdin, machine=machine) if machine else self.run(*words, stdin=stdin)
        if result.returncode:
            raise CtlError(
                f"ctl {' '.join(words)}: exit code {result.returncode}\n{result.stdout}{result.stderr}".rstrip()
            )
        return result.stdout

    def get(self, *words: str) -> Any:
        """Run ``ctl get words... -o json`` and return the decoded output."""
        return json.loads(self.ctl("get", *words, "-o", "json"))

    def client(self) -> Client:
        """Return an asyncio API client with admin permissions, for use with ``async with``.

        Raises CtlError if knarr is installed in a different Python environment from the calling program.
        """
        new_client = client_class()
        if self._lab:
            planes = self._lab.planes()
            servers = [read_settings(plane.layout).at(plane.address, "apiserver") for plane in planes]
            return new_client(servers, tls=self._pick_machine().layout.admin_tls())
        return client_of(LocalCluster.load(self.layout))

    @property
    def kubeconfig(self) -> Path:
        """The kubeconfig file for kubectl and client libraries. It requires the cluster's ``rest`` option.

        With several machines, the file points to the first running machine, so get the path again after that machine is
        killed.
        """
        if not self._lab:
            return self.layout.kubeconfig
        machine = self._pick_machine()
        path = self.state_dir / "kubeconfig"
        path.touch(mode=0o600)
        path.write_text(
            machine.layout.kubeconfig.read_text().replace("https://127.0.0.1:", f"https://{machine.address}:")
        )
        return path

    # -- several machines ------------------------------------------------------------------------------------------

    def cut(self, machine: str, *others: str, one_way: bool = False) -> None:
        """Drop all packets between ``machine`` and ``others``, which defaults to all other machines.

        If ``one_way`` is true, only the packets that ``machine`` sends are dropped.
        """
        self._required_lab.cut(machine, *others, one_way=one_way)

    def heal(self, *machines: str) -> None:
        """Restore the network links that ``cut()`` has broken.

        Without arguments, all links are restored. With one machine, all of that machine's links are restored. With
        several machines, the links between the first and the rest are restored.
        """
        self._required_lab.heal(*machines)

    def kill(self, *machines: str) -> None:
        """Power off machines: they stop responding immediately, and their files are kept."""
        for machine in machines:
            self._required_lab.kill(machine)

    def start(self, *machines: str) -> None:
        """Start machines that were killed, and their cluster components."""
        for machine in machines:
            self._required_lab.revive(machine)
            start(self._pick_machine(machine))

    def pause(self, *machines: str) -> None:
        """Freeze all processes on the given machines to simulate a hang. Their connections stay open."""
        for machine in machines:
            self._required_lab.pause(machine)

    def resume(self, *machines: str) -> None:
        """Resume paused machines."""
        for machine in machines:
            self._required_lab.resume(machine)

    @property
    def _required_lab(self) -> Lab:
        if self._lab is None:
            raise CtlError("this cluster has no machines: create it with Cluster(machines=3)")
        return self._lab

    def _pick_machine(self, name: str = "") -> Machine:
        """The machine with this name, or the first running machine that has a control plane."""
        if name:
            return self._required_lab.machine(name)
        if planes := self._required_lab.planes():
            return planes[0]
        raise CtlError("no control plane is running: call start(), resume() or up()")


def _temporary_parent() -> Path:
    """Return the directory for temporary clusters. /tmp is preferred, because the paths of sockets must be short."""
    preferred, fallback = Path("/tmp"), Path(defaults.STATE_DIR).parent
    if can_hold_containers(Layout(preferred)) or not can_hold_containers(Layout(fallback)):
        return preferred
    fallback.mkdir(parents=True, exist_ok=True)
    return fallback
