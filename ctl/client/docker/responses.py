"""The Docker API's responses, with the fields that ctl reads.

Import this module for annotations only (``if TYPE_CHECKING:``).
"""

from typing import Any, NotRequired, TypedDict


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
    Mounts: list[MountPoint]
    NetworkSettings: NetworkSettings


class ExecDetails(TypedDict):
    """The response to ``GET /exec/ID/json``."""

    ExitCode: int | None


class ImageDetails(TypedDict):
    """The response to ``GET /images/NAME/json``."""

    Id: str
    Config: dict[str, Any]


class Network(TypedDict):
    """An item of ``GET /networks``."""

    Id: str
    Name: str
    Created: str
    Driver: str
    Scope: str
    EnableIPv6: bool
    Internal: bool
    Labels: dict[str, str]


class VolumeUsage(TypedDict):
    """The usage of a volume, which only ``GET /system/df`` reports."""

    RefCount: int
    Size: int


class Volume(TypedDict):
    """An item of ``GET /volumes``."""

    Name: str
    Driver: str
    Mountpoint: str
    UsageData: NotRequired[VolumeUsage | None]
    Scope: str
    Labels: dict[str, str]


class Info(TypedDict):
    """The response to ``GET /info``."""

    SecurityOptions: NotRequired[list[str] | None]


class Change(TypedDict):
    """An item of ``GET /containers/ID/changes``."""

    Kind: int
    Path: str


class Processes(TypedDict):
    """The response to ``GET /containers/ID/top``."""

    Titles: list[str]
    Processes: list[list[str]]
