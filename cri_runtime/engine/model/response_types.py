"""Types for the Docker API responses that the engine also filters or processes internally.

Types shared with ctl are in ``knarr/containers/docker_responses.py``. This module is pure (it does no I/O).
"""

from typing import TypedDict

from knarr.containers.docker_responses import Port
from knarr.cri_runtime.engine.model.docker_types import PortBinding, StringMap, Strings

JsonObject = dict[str, object]
"""An untyped JSON object, for responses that the engine sends without reading their fields."""


class Addresses(TypedDict):
    """The addresses of a container in one network."""

    EndpointID: str
    Gateway: str
    GlobalIPv6Address: str
    IPAddress: str
    IPv6Gateway: str
    MacAddress: str
    GlobalIPv6PrefixLen: int
    IPPrefixLen: int


class EndpointSettings(Addresses):
    """A container's connection to one network, as ``docker inspect`` shows it."""

    IPAMConfig: JsonObject | None
    Links: Strings
    Aliases: Strings
    DriverOpts: StringMap
    GwPriority: int
    NetworkID: str
    DNSNames: Strings


class NetworkSummary(TypedDict):
    """The endpoints of a container, by the name of their network."""

    Networks: dict[str, EndpointSettings]


class NetworkSettings(Addresses, NetworkSummary):
    """The NetworkSettings in ``docker inspect``. The top-level addresses refer to the default bridge network."""

    Bridge: str
    SandboxID: str
    SandboxKey: str
    Ports: dict[str, list[PortBinding] | None]
    HairpinMode: bool
    LinkLocalIPv6Address: str
    LinkLocalIPv6PrefixLen: int
    SecondaryIPAddresses: None
    SecondaryIPv6Addresses: None


class ListEntry(TypedDict):
    """An item of ``GET /containers/json``, without its sizes."""

    Id: str
    Names: list[str]
    Image: str
    ImageID: str
    Command: str
    Created: int
    Ports: list[Port]
    Labels: dict[str, str]
    State: str
    Status: str
    HostConfig: dict[str, str]
    NetworkSettings: NetworkSummary
    Mounts: list[JsonObject]


class PathStat(TypedDict):
    """The metadata of a file in a container. ``mode`` is encoded like Go's FileMode."""

    name: str
    size: int
    mode: int
    mtime: str
    linkTarget: str
