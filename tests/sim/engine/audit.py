"""Waits until the engine is at rest, and then compares what it reports with the runtime, the host and the history."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from sim.engine.client import Client
from sim.engine.container_model import ContainerModel
from sim.engine.daemon import Daemon
from sim.engine.history import Container, History, Request
from sim.engine.host import IMAGE_FILE, Host
from sim.engine.resource_model import ResourceModel
from sim.engine.stream_checks import find_stream_faults
from sim.engine.workload import HOST_PORT, NETWORKS, VOLUMES
from sim.runtime.daemon import SimulatedRuntime
from sim.world.world import World

QUIET_S = 6.0
"""The engine is at rest after this time without a change. It exceeds a stall and a grace period together."""
LONG_BACKOFF = 6
"""The number of restarts after which the next one can take longer than ``QUIET_S``."""


class Audit:
    """Holds the engine's latest reports: ``containers`` by their keys, ``volumes`` and user-defined ``networks``."""

    def __init__(self, world: World, history: History, runtime: SimulatedRuntime, host: Host, daemon: Daemon) -> None:
        self.containers: dict[str, Any] = {}
        self.volumes: list[Any] = []
        self.networks: list[Any] = []
        self._world = world
        self._history = history
        self._runtime = runtime
        self._host = host
        self._daemon = daemon
        self._send = Client(world, history, daemon).send

    async def run(self) -> None:
        """Fail the run if an invariant does not hold. No faults may be injected meanwhile."""
        history = self._history
        history.active_at = self._world.now
        while True:
            while (remaining_s := history.active_at + QUIET_S - self._world.now) > 0:  # noqa: ASYNC110
                await asyncio.sleep(remaining_s)
            history.end_round(self._world.now)
            if await self._read():
                break
        statuses = {key: document["State"]["Status"] for key, document in self.containers.items()}
        self._world.note(f"at rest: {statuses}")
        for fault in self._find_faults(statuses):
            self._world.fail(fault)

    async def _read(self) -> bool:
        """Ask the engine for its state, and return whether the state was stable meanwhile."""
        history = self._history
        if not self._daemon.is_running:
            self._world.check(not self._host.forwarded_ports(), "the engine has exited although a port is published")
        listing = await self._get(Request("ps"), "/containers/json?all=1")
        active_at = history.active_at
        ids = {row["Labels"]["key"]: row["Id"] for row in listing.document}
        inspections = {}
        for key, container in history.containers.items():
            container.id = ids.get(key, container.id)
            if key in ids or not container.is_gone:
                inspections[key] = await self._get(Request("inspect", key), f"/containers/{container.id or key}/json")
                container.is_gone = not inspections[key].has_succeeded
        self.containers = {key: request.document for key, request in inspections.items() if request.has_succeeded}
        if (self._daemon.directory / "volumes").exists():
            self.volumes = (await self._get(Request("volume ls"), "/volumes")).document["Volumes"]
        if (self._daemon.directory / "networks").exists():
            networks = (await self._get(Request("network ls"), "/networks")).document
            self.networks = [network for network in networks if network["Name"] in NETWORKS]
        await asyncio.sleep(0.5)
        if history.active_at != active_at:
            return False
        for key, request in inspections.items():
            request.options["runs"] = len(history.containers[key].runs)
        return True

    async def _get(self, request: Request, path: str) -> Request:
        while not (await self._send(request, f"GET {path}")).has_result:  # an idle engine was just exiting
            request = Request(request.verb, request.target)
        return request

    def _find_faults(self, statuses: dict[str, str]) -> Iterator[str]:
        for key, document in self.containers.items():
            yield from (f"{key} {fault}" for fault in self._check_container(self._history.containers[key], document))
        yield from self._check_resources()
        yield from self._check_anonymous_volumes()
        yield from find_stream_faults(self._history, statuses)
        yield from self._check_order()

    def _check_container(self, container: Container, document: Any) -> Iterator[str]:
        state = document["State"]
        process = container.process
        if process:
            expected = ["paused" if self._host.is_frozen(process.record.cgroup) else "running"]
        elif container.runs:
            expected = [] if "rm" in container.features else ["exited"]
        else:
            expected = ["created", "exited"] if state["Error"] else ["created"]
        if not process and document["RestartCount"] >= LONG_BACKOFF:
            expected.append("restarting")
        if state["Status"] not in expected or state["Pid"] != (process.pid if process else 0):
            yield f"is {state['Status']} with PID {state['Pid']}, but should be {' or '.join(expected) or 'removed'}"
        if container.runs and not state["Error"] and state["ExitCode"] != (container.runs[-1].process.exit_code or 0):
            yield f"has the wrong exit code {state['ExitCode']}"
        if "health" in container.features and container.runs:
            health = state.get("Health", {}).get("Status")
            if health not in (("healthy", "unhealthy") if state["Status"] == "running" else ("unhealthy", None)):
                yield f"is {state['Status']}, but its health is {health}"
        for mount in document["Mounts"]:
            if not Path(mount["Source"], IMAGE_FILE).exists():
                yield "has lost the files of its volume"
        if process and not all(_addresses(document)):
            yield "lacks an address in one of its networks"

    def _check_resources(self) -> Iterator[str]:
        """Check that the things in the runtime and on the host are exactly those that have an owner."""
        host = self._host
        directory = self._daemon.directory
        sandboxes = [sandbox.record for sandbox in self._runtime.state.sandboxes.values()]
        documents = self.containers.values()
        running = [document for document in documents if document["State"]["Pid"]]
        # A new container may already have the sandbox and the address for its first run.
        prepared = {document["Knarr"]["Sandbox"] for document in documents if document["State"]["Status"] == "created"}
        addresses = [address for owner, address in self._runtime.network.addresses.items() if owner not in prepared]
        addresses += [address for device in host.devices.values() for address in device.addresses.values()]
        publishers = [
            document for document in running if document["HostConfig"]["PortBindings"] and _addresses(document)
        ]
        namespaces = [Path(address).parent.name for address in host.sockets if address != HOST_PORT]
        running_sandboxes = [document["Knarr"]["Sandbox"] for document in running]
        comparisons = {
            "sandboxes": (
                [sandbox.id for sandbox in sandboxes],
                [document["Knarr"]["Sandbox"] for document in documents],
            ),
            "ready sandboxes": ({sandbox.id for sandbox in sandboxes if sandbox.ready} - prepared, running_sandboxes),
            "addresses": (addresses, [address for document in running for address in _addresses(document)]),
            "forwarded ports": ([port.host_port for port in host.forwarded_ports()], [HOST_PORT] * len(publishers)),
            "reserved ports": ({HOST_PORT}.intersection(host.sockets), [HOST_PORT] * len(publishers)),
            "DNS servers": (namespaces, set(namespaces).intersection(running_sandboxes)),
            "mounted volumes": (
                host.mounted,
                {mount["Name"] for document in running for mount in document["Mounts"]} & {"tmpfs"},
            ),
            "bridges": (host.devices, host.devices.keys() & {f"br-{network['Id'][:12]}" for network in self.networks}),
            "container directories": (_names(directory / "containers"), [document["Id"] for document in documents]),
            "volume directories": (_names(directory / "volumes"), [volume["Name"] for volume in self.volumes]),
            "network records": (_names(directory / "networks"), [f"{network['Id']}.json" for network in self.networks]),
        }
        for kind, (actual, expected) in comparisons.items():
            if sorted(actual) != sorted(expected):
                yield f"the {kind} are {sorted(actual)}, but should be {sorted(expected)}"

    def _check_anonymous_volumes(self) -> Iterator[str]:
        remaining = {(volume["Labels"] or {}).get("key") for volume in self.volumes}
        for key, container in self._history.containers.items():
            if container.volume != "anonymous" or key in self.containers:
                continue
            requests = self._history.requests_for(key, "create", "rm", "prune", "volume prune")
            creation = next(request for request in requests if request.verb == "create")
            is_deletable = "rm" in container.features or not creation.has_succeeded
            is_deletable |= any(request.verb == "volume prune" or request.options.get("v") for request in requests)
            is_keepable = any(request.verb == "prune" or request.options.get("v") == 0 for request in requests)
            if not (is_keepable if key in remaining else is_deletable):
                yield f"the anonymous volume of {key} was wrongly {'kept' if key in remaining else 'removed'}"

    def _check_order(self) -> Iterator[str]:
        history = self._history
        models = {key: ContainerModel(container, history) for key, container in history.containers.items()}
        models |= {name: ResourceModel("volume", name, history) for name in VOLUMES}
        models |= {name: ResourceModel("network", name, history) for name in NETWORKS}
        for name, model in models.items():
            if last := model.find_unexplained():
                lines = [request.describe() for request in model.requests if request.sent_at <= last.ended_at]
                yield "\n  ".join([f"no order of the requests for {name} explains {last.describe()}", *lines])


def _addresses(document: Any) -> list[str]:
    return [endpoint["IPAddress"] for endpoint in document["NetworkSettings"]["Networks"].values()]


def _names(directory: Path) -> list[str]:
    return [path.name for path in directory.glob("*")]
