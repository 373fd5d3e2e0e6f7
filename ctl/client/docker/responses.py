"""The Docker API's responses about containers, with the fields that ctl reads.

Import this module for annotations only (``if TYPE_CHECKING:``).
"""

from typing import NotRequired, TypedDict


class Port(TypedDict):
    """An exposed port of a listed container. Only a published one has an address on the host."""

    PrivatePort: int
    Type: str
    IP: NotRequired[str]
    PublicPort: NotRequired[int]


class PortBinding(TypedDict):
    """The address on the host at which a port is published."""

    HostIp: str
    HostPort: str


class MountPoint(TypedDict):
    """A mount of a container. Only a volume has a name."""

    Type: str
    Name: NotRequired[str]
    Source: str
    Destination: str


class Networks(TypedDict):
    """The endpoints of a container, by the name of their network."""

    Networks: dict[str, object] | None


class NetworkSettings(Networks):
    """The endpoints, and the bindings of each ``PORT/PROTOCOL``."""

    Ports: dict[str, list[PortBinding] | None] | None


class ContainerSummary(TypedDict):
    """An item of ``GET /containers/json``. It has sizes only on request."""

    Id: str
    Names: list[str]
    Image: str
    ImageID: str
    Command: str
    Created: int
    Ports: list[Port] | None
    Labels: dict[str, str]
    State: str
    Status: str
    Mounts: list[MountPoint]
    HostConfig: dict[str, str]
    NetworkSettings: Networks
    SizeRw: NotRequired[int]
    SizeRootFs: NotRequired[int]


class HealthResult(TypedDict):
    """One run of a health check."""

    Output: str


class Health(TypedDict):
    """The state of a container's health check."""

    Status: str
    Log: list[HealthResult] | None


class ContainerState(TypedDict):
    """The state of an inspected container."""

    Status: str
    Running: bool
    Paused: bool
    Restarting: bool
    OOMKilled: bool
    ExitCode: int
    StartedAt: str
    FinishedAt: str
    Health: NotRequired[Health]


class ContainerConfig(TypedDict):
    """The settings with which a container was created."""

    Tty: bool
    OpenStdin: bool
    StdinOnce: bool


class LogConfig(TypedDict):
    """The log driver of a container."""

    Type: str


class HostConfig(TypedDict):
    """The settings of a container that depend on the host."""

    AutoRemove: bool
    LogConfig: LogConfig


class ContainerDetails(TypedDict):
    """The response to ``GET /containers/ID/json``."""

    Id: str
    Name: str
    RestartCount: int
    State: ContainerState
    Config: ContainerConfig
    HostConfig: HostConfig
    NetworkSettings: NetworkSettings
