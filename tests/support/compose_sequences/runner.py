"""Runs steps with one Compose program, and describes the project's state without IDs, addresses and times."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import docker

from support.compose_sequences.generator import ALIASES, MOUNTS, SERVE, SERVERS, Step
from support.compose_sequences.reachability import Probe
from support.ptrace import USES_PTRACE
from support.waiting import until

IMAGES = {"sequences/plain": [], "sequences/volume": ["VOLUME /declared"]}
DATA_PATHS = (*MOUNTS, "/declared")
LABEL = "com.docker.compose"
Program = Callable[[list[str], Path], subprocess.CompletedProcess]
State = dict[tuple[str, str], object]
"""A value for each aspect of each container, volume and network."""


def import_images(api: docker.APIClient, root: bytes) -> None:
    """Create IMAGES from the archive of a root file system."""
    for name, changes in IMAGES.items():
        api.import_image_from_data(root, name, changes=changes)


class Runner:
    """The project in ``directory``, which is named after it."""

    def __init__(self, api: docker.APIClient, program: Program, directory: Path) -> None:
        self._api = api
        self._program = program
        self._directory = directory
        self._name = directory.name
        self._filters = {"label": f"{LABEL}.project={self._name}"}
        self._images = [*IMAGES]
        self._before: dict[str, dict] = {}
        self._anonymous: set[str] = set()
        self.output = ""
        """What the commands have printed on stderr since the project was empty."""
        self.containers: dict[str, dict] = {}
        """The result of ``inspect`` by a name that is the same with both programs."""
        (directory / "image").mkdir(parents=True)
        (directory / "image/Dockerfile").write_text("FROM sequences/plain\nARG VERSION\nENV VERSION=$VERSION\n")
        api.tag(self._images[0], f"{self._name}-base")

    def run(self, number: int, step: Step) -> subprocess.CompletedProcess:
        """Write new data to each mount, run a step, and wait until nothing changes by itself."""
        self._before = self.containers
        for name, container in self._running().items():
            for directory in _data_directories(container).values():
                (directory / f"{name}@{number}").touch()
        (self._directory / "compose.yaml").write_text(json.dumps(step.file))
        accidents = {"crash": self._crash, "disconnect": self._disconnect, "retag": self._retag}
        if accident := accidents.get(step.words[0]):
            accident(*step.words[1:])
            result = subprocess.CompletedProcess(step.words, 0, "", "")
        else:
            result = self._program(step.words, self._directory)
        until(self._has_settled, f"the containers of {self._name} to settle")
        self.output += result.stderr
        return result

    def _crash(self, service: str) -> None:
        if container := self._running().get(f"{service}-1"):
            os.kill(pid := container["State"]["Pid"], signal.SIGKILL)
            until(lambda: self._api.inspect_container(container)["State"]["Pid"] != pid)

    def _disconnect(self, service: str) -> None:
        container = self._running().get(f"{service}-1")
        network = f"{self._name}_default"
        if container and network in container["NetworkSettings"]["Networks"]:
            self._api.disconnect_container_from_network(container["Id"], network)

    def _retag(self) -> None:
        self._images.reverse()
        self._api.tag(self._images[0], f"{self._name}-base")

    def _running(self) -> dict[str, dict]:
        return {name: container for name, container in self.containers.items() if container["State"]["Running"]}

    def _has_settled(self) -> bool:
        try:
            found = [*map(self._api.inspect_container, self._api.containers(all=True, filters=self._filters))]
        except docker.errors.NotFound:
            return False
        self.containers = {}
        for container in sorted(found, key=lambda container: container["Created"]):
            name = container["Name"].replace(f"{self._name}-", "").lstrip("/")
            if "-run-" in name:
                name = f"{name.rpartition('-')[0]}-{sum('-run-' in other for other in self.containers)}"
            self.containers[name] = container
            self._anonymous |= {mount["Name"] for mount in container["Mounts"] if len(mount.get("Name", "")) == 64}
        return all(map(_is_stable, found))

    def observe(self, patience_s: float) -> State:
        """The current state. A probe of the network counts as dropped after ``patience_s``."""
        until(self._has_settled)
        state: State = {}
        starts = {container["Id"]: container["State"]["StartedAt"] for container in self._before.values()}
        for name, container in self.containers.items():
            status = container["State"]
            state[name, "status"] = status["Status"], status["ExitCode"] if status["Status"] == "exited" else None
            state[name, "is new"] = container["Id"] not in starts
            state[name, "was started again"] = starts.get(container["Id"]) not in (None, status["StartedAt"])
        for name, container in self._running().items():
            state[name, "data"] = {path: _files(found) for path, found in _data_directories(container).items()}
            state[name, "publishes"] = any((container["NetworkSettings"]["Ports"] or {}).values())
        volumes = {volume["Name"]: Path(volume["Mountpoint"]) for volume in self._api.volumes()["Volumes"] or ()}
        for name in (name for name in volumes if name.startswith(f"{self._name}_")):
            state[name.removeprefix(f"{self._name}_"), "volume"] = _files(volumes[name])
        anonymous = (_files(volumes[name]) for name in self._anonymous & volumes.keys())
        state["anonymous", "volume"] = sorted(filter(None, anonymous))
        for network in self._api.networks(filters=self._filters):
            state[network["Name"].removeprefix(f"{self._name}_"), "network is internal"] = network["Internal"]
        return state | (self._describe_network() if USES_PTRACE else self._probe_network(patience_s))

    def _describe_network(self) -> State:
        """Without a network namespace to send probes from, only the engine's account of the networks is compared."""
        prefix = f"{self._name}_"
        return {
            (name, "networks"): sorted(key.removeprefix(prefix) for key in container["NetworkSettings"]["Networks"])
            for name, container in self._running().items()
        }

    def _probe_network(self, patience_s: float) -> State:
        owners = {
            endpoint["IPAddress"]: f"{name} in {network.removeprefix(f'{self._name}_')}"
            for name, container in self._running().items()
            for network, endpoint in container["NetworkSettings"]["Networks"].items()
            if endpoint["IPAddress"]
        }
        state: State = {}
        with ExitStack() as stack:
            probes = {
                name: Probe(stack, container["State"]["Pid"], (*SERVERS, *ALIASES), owners)
                for name, container in self._running().items()
            }
            deadline = time.monotonic() + patience_s
            for name, probe in probes.items():
                state[name, "reaches"] = sorted(owners[address] for address in probe.reached(deadline))
                state[name, "resolves"] = sorted(probe.resolved(deadline))
                state[name, "has a route out"] = probe.has_route_out
        return state

    def clear(self) -> None:
        """Remove the project's containers, networks, data and built images."""
        for container in self._api.containers(all=True, filters=self._filters):
            self._api.remove_container(container, force=True, v=True)
        for network in self._api.networks(filters=self._filters):
            self._api.remove_network(network["Id"])
        for name in (volume["Name"] for volume in self._api.volumes()["Volumes"] or ()):
            if name in self._anonymous or name.startswith(f"{self._name}_"):
                self._api.remove_volume(name)
        for source in ("short", "long"):
            shutil.rmtree(self._directory / source, ignore_errors=True)
        with suppress(docker.errors.NotFound):
            self._api.remove_image(f"{self._name}-api")
        self.containers = {}
        self.output = ""

    def close(self) -> None:
        """Remove all that belongs to the project."""
        self.clear()
        self._api.remove_image(f"{self._name}-base")


def _is_stable(container: dict) -> bool:
    state = container["State"]
    if state["Status"] != "running":
        return state["Status"] == "created" or (
            state["Status"] == "exited" and not container["HostConfig"]["AutoRemove"]
        )
    is_serving = container["Config"]["Cmd"] == SERVE and _command_of(state["Pid"]).startswith(b"sleep")
    return is_serving and (state.get("Health") or {}).get("Status") != "starting"


def _command_of(pid: int) -> bytes:
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    return b""


def _data_directories(container: dict) -> dict[str, Path]:
    if USES_PTRACE:  # only the tracer knows the container's root
        return {mount["Destination"]: Path(mount["Source"]) for mount in container["Mounts"]}
    directories = {path: Path(f"/proc/{container['State']['Pid']}/root{path}") for path in DATA_PATHS}
    return {path: directory for path, directory in directories.items() if directory.exists()}


def _files(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())
