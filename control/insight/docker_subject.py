"""Adapts Docker containers to the diagnostic checks that are shared with pods.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from shlex import quote

from knarr.containers.docker_responses import ContainerDetails, ContainerState, Endpoint, ImageConfig
from knarr.control.insight.formatting import Finding, Step
from knarr.control.insight.health.containers import judge_container
from knarr.control.insight.health.states import Health
from knarr.control.insight.shared.subject import DEFAULT_SHM_BYTES, DEV_PROJECT, RESET, Mount, Subject
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr.node_pb2 import DeniedFile, InspectResponse

COMPOSE = "com.docker.compose"
TMPFS = "a tmpfs"


@dataclass(frozen=True)
class Container:
    """The diagnostic data for a Docker container. ``details`` is the response to ``GET /containers/ID/json``."""

    details: ContainerDetails
    log: Sequence[str] = ()
    sockets: Sequence[tuple[str, int]] | None = None
    """The addresses and TCP ports that the container listens on, or None if unknown."""
    uptime_s: float = 0
    is_image_replaced: bool = False
    facts: InspectResponse | None = None
    """The runtime's report on the container's files, if available."""
    image_config: ImageConfig = field(default_factory=ImageConfig)
    """The ``Config`` section of the container's image."""
    older_log: Sequence[str] = ()
    """The lines before ``log``, which are searched only for the error above a long stack trace."""

    @property
    def long_log(self) -> list[str]:
        """All lines of the log that were read."""
        return [*self.older_log, *self.log]

    @property
    def name(self) -> str:
        """The name, without the API's leading slash."""
        return self.details["Name"].removeprefix("/")

    @property
    def state(self) -> ContainerState:
        return self.details["State"]

    @property
    def is_running(self) -> bool:
        return self.state["Status"] == "running"

    @property
    def image(self) -> str:
        """The image name that the container was created with."""
        return self.details.get("Config", {}).get("Image", "")

    @property
    def is_intercepted(self) -> bool:
        """Whether a host process is temporarily serving in place of the container."""
        return "ServedBy" in self.details.get("Knarr", {})

    @property
    def was_stopped(self) -> bool:
        """Whether the container has exited because it was told to stop."""
        return self.details.get("Knarr", {}).get("WasStopped", False)

    @property
    def check_output(self) -> str:
        """The output of the last health check if that has failed, or else its exit code. It is empty otherwise."""
        health = self.state.get("Health")
        results = health.get("Log") if health else None
        if not results or not results[-1].get("ExitCode"):
            return ""
        return results[-1].get("Output", "").strip() or f"exit code {results[-1]['ExitCode']}"

    @property
    def health(self) -> str:
        """The container's health status, or "" if the container has no health check."""
        health = self.state.get("Health")
        return health.get("Status", "") if health else ""

    @property
    def networks(self) -> Mapping[str, Endpoint]:
        """The container's network endpoints, by network name."""
        return dict(self.details["NetworkSettings"].get("Networks") or {})

    @property
    def published(self) -> list[tuple[int, int]]:
        """The published TCP ports, as (host port, container port). The host port is 0 if it is chosen automatically."""
        bindings = self.details["HostConfig"].get("PortBindings") or {}
        published = []
        for port, items in bindings.items():
            if not re.fullmatch(r"\d+/tcp", port):
                continue
            container_port = int(port.removesuffix("/tcp"))
            for item in items or ():
                host_port = int(item["HostPort"]) if item["HostPort"].isdecimal() else 0  # empty, or a range
                published.append((host_port, container_port))
        return published

    @property
    def environment(self) -> dict[str, str]:
        """The container's environment variables, including variables from the image."""
        return dict(item.partition("=")[::2] for item in self.details["Config"].get("Env") or ())

    def judge(self) -> Health:
        """Return the container's state, and the reason for it."""
        return judge_container(self.state, self.details["RestartCount"], self.uptime_s, self.was_stopped)

    def label(self, name: str) -> str:
        """The value of one of Compose's labels, such as ``project``."""
        return str((self.details["Config"].get("Labels") or {}).get(f"{COMPOSE}.{name}", ""))

    def has_name(self, host: str) -> bool:
        """Return whether ``host`` is the container's name, Compose service name or network alias."""
        aliases = [alias for endpoint in self.networks.values() for alias in endpoint.get("Aliases") or ()]
        return host in (name.lower() for name in (self.name, self.label("service"), *aliases))

    def step(self, verb: str, purpose: str) -> Step:
        """Suggest the command ``ctl container VERB NAME``."""
        return f"ctl container {verb} {quote(self.name)}", purpose

    def compose(self, verb: str) -> str:
        """Return the ``ctl compose`` command that applies ``verb`` to the container's service, from any directory."""
        files = self.label("project.config_files").split(",")
        directory = self.label("project.working_dir")
        options = [("-p", self.label("project")), *(("-f", file) for file in files)]
        options += [("--env-file", file) for file in self.label("project.environment_file").split(",")]
        if directory != files[0].rpartition("/")[0]:
            options.append(("--project-directory", directory))
        flags = "".join(f" {flag} {quote(value)}" for flag, value in options if value)
        return f"ctl compose{flags} {verb} {quote(self.label('service'))}"

    def edit(self, change: str) -> Step:
        """Suggest a command for a change that requires recreating the container."""
        if self.label("service"):
            return self.compose("up -d"), f"after you {change}"
        return self.step("inspect", f"show its settings; {change}, and create it again")


class DockerSubject(Subject):
    """Adapts a Docker container to the diagnostic checks. ``others`` are the engine's other containers."""

    def __init__(self, container: Container, others: Sequence[Container] = ()) -> None:
        self._container = container
        self._others = others
        self.spec = _to_spec(container)

    @property
    def name(self) -> str:
        return self._container.label("service") or self._container.name

    def facts(self) -> InspectResponse | None:
        return self._container.facts

    def mounts(self) -> list[Mount]:
        return _mounts(self._container)

    def variables(self) -> dict[str, str]:
        return self._container.environment

    def shm_bytes(self) -> int:
        return int(self._container.details["HostConfig"].get("ShmSize") or DEFAULT_SHM_BYTES)

    def volume_sharing(self) -> Finding | None:
        own = {mount.label for mount in self.mounts() if not mount.is_read_only} - {TMPFS}
        for other in self._others:
            if other.is_running and (shared := own & {mount.label for mount in _mounts(other)}):
                step = self.edit("give each container its own volume")
                return f"container {other.name} also uses {min(shared)}", [step]
        return None

    def peers(self) -> list[Subject]:
        networks = self._container.networks.keys()
        return [DockerSubject(other) for other in self._others if other.networks.keys() & networks]

    def reset_data(self) -> Step:
        container = self._container
        name = quote(self.name)
        if DEV_PROJECT in (container.details["Config"].get("Labels") or {}):
            return f"ctl dev --reset {name}", f"{RESET}; run this in the project's directory"
        if container.label("service"):
            return f"{container.compose('down --volumes')} && {container.compose('up -d')}", RESET
        return f"ctl container inspect -f '{{{{json .Mounts}}}}' {name}", f"{RESET} from the volume that this shows"

    def wrong_architecture(self) -> Finding:
        text = f"its program in image {self.spec.image} does not match the architecture of this host"
        return text, [self.build("build it for this host's platform")]

    def term(self, pod: str, docker: str) -> str:
        return docker

    def edit(self, change: str) -> Step:
        return self._container.edit(change)

    def patch(self, fields: dict[str, object], change: str) -> Step:
        return self.edit(change)

    def build(self, change: str, flags: str = "") -> Step:
        if self._container.label("service"):
            return self._container.compose("up -d --build"), self.edit(change)[1]
        return super().build(change, flags)

    def add_scratch_space(self, path: str) -> Step:
        return self.edit("raise its shm_size" if path == "/dev/shm" else f"mount a tmpfs on {path}")

    def grant(self, file: DeniedFile, mount: Mount) -> Step:
        return self.edit(f"run it as user {file.owner}, or change the owner or the mode in {mount.label}")


def _to_spec(container: Container) -> core.Container:
    """Convert a Docker container to a Kubernetes container spec, omitting variables that come from the image."""
    details = container.details
    inherited = container.image_config.get("Env") or ()
    config = details["Config"]
    host = details["HostConfig"]
    return core.Container(
        name=container.name,
        image=config["Image"],
        command=[details["Path"], *(details.get("Args") or ())],
        workingDir=config.get("WorkingDir"),
        env=[
            core.EnvVar(name=name, value=value)
            for name, value in container.environment.items()
            if f"{name}={value}" not in inherited
        ],
        securityContext=core.SecurityContext(
            privileged=host.get("Privileged"),
            readOnlyRootFilesystem=host.get("ReadonlyRootfs"),
            capabilities=core.Capabilities(add=host.get("CapAdd"), drop=host.get("CapDrop")),
        ),
    )


def _mounts(container: Container) -> list[Mount]:
    mounts = [Mount(path.rstrip("/"), TMPFS) for path in container.details["HostConfig"].get("Tmpfs") or ()]
    for mount in container.details.get("Mounts") or ():
        source = mount["Source"] if mount["Type"] == "bind" else ""
        label = {"bind": f"the bind mount of {source}", "tmpfs": TMPFS}.get(
            mount["Type"], f"volume {mount.get('Name')}"
        )
        mounts.append(Mount(mount["Destination"].rstrip("/"), label, not mount["RW"], source))
    return mounts
