"""Types for the request bodies of the Docker API. This module is pure (it does no I/O)."""

from typing import NotRequired, TypedDict

from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Dropped,
    Endpoint,
    HostConfig,
    Resources,
    RestartPolicy,
    StringMap,
)


class NetworkingConfig(TypedDict):
    """The endpoints of a new container, by the name of their network."""

    EndpointsConfig: dict[str, Endpoint] | None


class RequestedHostConfig(HostConfig):
    """The HostConfig that a client sends. It adds the field Umask, which the engine validates but does not store."""

    Umask: int | None


class ContainerCreate(Config):
    """The request body of ``POST /containers/create``."""

    HostConfig: RequestedHostConfig
    NetworkingConfig: NetworkingConfig


class ContainerUpdate(Resources):
    """The request body of ``POST /containers/ID/update``."""

    RestartPolicy: RestartPolicy


class ExecStart(TypedDict):
    """The request body of ``POST /exec/ID/start``."""

    Detach: bool
    Tty: bool
    ConsoleSize: list[int] | None


class IPAMConfig(TypedDict):
    """A subnet of a new network."""

    Subnet: str
    IPRange: str
    Gateway: str
    AuxiliaryAddresses: StringMap


class IPAM(TypedDict):
    """The IP address management (IPAM) settings for a new network."""

    Driver: str
    Config: list[IPAMConfig] | None
    Options: StringMap


class ConfigReference(TypedDict):
    """The network to copy the configuration from (``docker network create --config-from``)."""

    Network: str


class NetworkCreate(TypedDict):
    """The request body of ``POST /networks/create``."""

    Name: str
    Driver: str
    Scope: str
    Internal: bool
    Attachable: bool
    Ingress: bool
    ConfigOnly: bool
    ConfigFrom: ConfigReference
    IPAM: IPAM
    EnableIPv4: bool | None
    EnableIPv6: bool
    Options: StringMap
    Labels: StringMap
    CheckDuplicate: NotRequired[Dropped]  # names are always unique


class NetworkConnect(TypedDict):
    """The request body of ``POST /networks/ID/connect``."""

    Container: str
    EndpointConfig: Endpoint


class NetworkDisconnect(TypedDict):
    """The request body of ``POST /networks/ID/disconnect``."""

    Container: str
    Force: bool


class VolumeCreate(TypedDict):
    """The request body of ``POST /volumes/create``."""

    Name: str
    Driver: str
    DriverOpts: StringMap
    Labels: StringMap
    ClusterVolumeSpec: object


class AuthConfig(TypedDict):
    """Registry credentials, as sent to ``POST /auth``."""

    username: str
    password: str
    auth: str
    serveraddress: str
    identitytoken: str
    registrytoken: str
    email: NotRequired[Dropped]


class BuildOutput(TypedDict):
    """One entry in the ``outputs`` parameter of ``POST /build``."""

    Type: str
    Attrs: StringMap
