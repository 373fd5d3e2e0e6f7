"""The JSON objects of the Docker API that the engine keeps, as types.

They are also the schemas of the requests (``go_json.schema_of``), so they list the fields that the engine accepts,
in the order in which it returns them. A decoded object has all its fields. As in Go, an absent list, map or pointer is
None, and any other absent value is zero.

This module is pure (it does no I/O).
"""

from typing import Annotated, NotRequired, TypedDict

from knarr.formats.go_json import NoAction, StringOrList

Strings = list[str] | None
StringMap = dict[str, str] | None
Words = Annotated[Strings, StringOrList]
"""A list of strings that a request may also give as a single string."""
Dropped = Annotated[object, NoAction]
"""The type of request fields that are accepted but silently ignored."""


class Empty(TypedDict):
    """An empty JSON object. Docker encodes a set as a map with empty objects as values."""


class HealthConfig(TypedDict):
    """A health check. Times are in nanoseconds."""

    Test: Strings
    Interval: int
    Timeout: int
    StartPeriod: int
    StartInterval: int
    Retries: int


class Config(TypedDict):
    """The settings of a container that do not depend on its host."""

    Hostname: str
    Domainname: str
    User: str
    Image: str
    WorkingDir: str
    MacAddress: str
    StopSignal: str
    AttachStdin: bool
    AttachStdout: bool
    AttachStderr: bool
    Tty: bool
    OpenStdin: bool
    StdinOnce: bool
    NetworkDisabled: bool
    Cmd: Words
    Entrypoint: Words
    Shell: Words
    Env: Strings
    OnBuild: Strings
    ExposedPorts: dict[str, Empty] | None
    Volumes: dict[str, Empty] | None
    ArgsEscaped: NotRequired[Dropped]  # it is for Windows
    Labels: StringMap
    StopTimeout: int | None
    Healthcheck: HealthConfig | None


class Resources(TypedDict):
    """The fields of HostConfig that an update may change, besides the restart policy."""

    Memory: int
    MemorySwap: int
    MemoryReservation: int
    NanoCpus: int
    CpuShares: int
    CpuPeriod: int
    CpuQuota: int
    BlkioWeight: int
    CpuRealtimePeriod: int
    CpuRealtimeRuntime: int
    CpusetCpus: str
    CpusetMems: str
    PidsLimit: int | None


class RestartPolicy(TypedDict):
    """A container's restart policy (``docker run --restart``)."""

    Name: str
    MaximumRetryCount: int


class LogConfig(TypedDict):
    """A container's log driver and its options (``--log-driver`` and ``--log-opt``)."""

    Type: str
    Config: dict[str, str]


class PortBinding(TypedDict):
    """The host's side of ``--publish``. ``HostPort`` may be empty or a range."""

    HostIp: str
    HostPort: str


class BindOptions(TypedDict):
    """The options of ``--mount type=bind``."""

    Propagation: str
    NonRecursive: bool
    CreateMountpoint: bool
    ReadOnlyNonRecursive: bool
    ReadOnlyForceRecursive: bool


class DriverConfig(TypedDict):
    """The driver that creates a missing volume."""

    Name: str
    Options: StringMap


class VolumeOptions(TypedDict):
    """The options of ``--mount type=volume``."""

    NoCopy: bool
    Labels: StringMap
    Subpath: str
    DriverConfig: DriverConfig | None


class TmpfsOptions(TypedDict):
    """The options of ``--mount type=tmpfs``. Each item of ``Options`` is ``[flag]`` or ``[name, value]``."""

    SizeBytes: int
    Mode: int
    Options: list[Strings] | None


class MountSpec(TypedDict):
    """A mount requested with ``docker run --mount``."""

    Type: str
    Source: str
    Target: str
    Consistency: str
    ReadOnly: bool
    BindOptions: BindOptions | None
    VolumeOptions: VolumeOptions | None
    TmpfsOptions: TmpfsOptions | None


class Ulimit(TypedDict):
    """A process resource limit (``docker run --ulimit``)."""

    Name: str
    Soft: int
    Hard: int


class DeviceMapping(TypedDict):
    """A host device to expose in a container (``docker run --device``)."""

    PathOnHost: str
    PathInContainer: str
    CgroupPermissions: str


class DeviceRequest(TypedDict):
    """A request for GPUs (``--gpus``) or for CDI devices (``--device``)."""

    Driver: str
    Count: int
    DeviceIDs: Strings
    Capabilities: list[Strings] | None
    Options: StringMap


class HostConfig(Resources):
    """The host-specific settings of a container, such as its mounts, ports and resource limits."""

    NetworkMode: str
    IpcMode: str
    PidMode: str
    UTSMode: str
    UsernsMode: str
    CgroupnsMode: str
    Cgroup: str
    CgroupParent: str
    ContainerIDFile: str
    VolumeDriver: str
    Runtime: str
    Isolation: str
    AutoRemove: bool
    Privileged: bool
    PublishAllPorts: bool
    ReadonlyRootfs: bool
    OomKillDisable: bool
    OomScoreAdj: int
    ShmSize: int
    CpuCount: int
    CpuPercent: int
    IOMaximumIOps: int
    IOMaximumBandwidth: int
    Binds: Strings
    VolumesFrom: Strings
    Dns: Strings
    DnsOptions: Strings
    DnsSearch: Strings
    ExtraHosts: Strings
    GroupAdd: Strings
    Links: Strings
    SecurityOpt: Strings
    DeviceCgroupRules: Strings
    MaskedPaths: Strings
    ReadonlyPaths: Strings
    CapAdd: Words
    CapDrop: Words
    Tmpfs: StringMap
    Sysctls: StringMap
    StorageOpt: StringMap
    Annotations: StringMap
    BlkioWeightDevice: list[object] | None
    BlkioDeviceReadBps: list[object] | None
    BlkioDeviceWriteBps: list[object] | None
    BlkioDeviceReadIOps: list[object] | None
    BlkioDeviceWriteIOps: list[object] | None
    Init: bool | None
    MemorySwappiness: int | None
    ConsoleSize: list[int]
    RestartPolicy: RestartPolicy
    LogConfig: LogConfig
    PortBindings: dict[str, list[PortBinding] | None]
    Mounts: list[MountSpec] | None
    Ulimits: list[Ulimit] | None
    Devices: list[DeviceMapping] | None
    DeviceRequests: list[DeviceRequest] | None


class EndpointIPAMConfig(TypedDict):
    """A container's static IP addresses on a network (``--ip``, ``--ip6`` and ``--link-local-ip``)."""

    IPv4Address: str
    IPv6Address: str
    LinkLocalIPs: Strings


class Endpoint(TypedDict):
    """A container's settings for one network. Some clients also send the read-only fields that inspect returns."""

    IPAMConfig: EndpointIPAMConfig | None
    Links: Strings
    Aliases: Strings
    MacAddress: str
    DriverOpts: StringMap
    GwPriority: int
    NetworkID: NotRequired[Dropped]
    EndpointID: NotRequired[Dropped]
    Gateway: NotRequired[Dropped]
    IPAddress: NotRequired[Dropped]
    IPPrefixLen: NotRequired[Dropped]
    IPv6Gateway: NotRequired[Dropped]
    GlobalIPv6Address: NotRequired[Dropped]
    GlobalIPv6PrefixLen: NotRequired[Dropped]
    DNSNames: NotRequired[Dropped]


class ExecConfig(TypedDict):
    """The settings of a command in a running container."""

    AttachStdin: bool
    AttachStdout: bool
    AttachStderr: bool
    Tty: bool
    Privileged: bool
    User: str
    WorkingDir: str
    DetachKeys: str
    Cmd: Annotated[list[str], StringOrList]  # a request without it is refused
    Env: Strings
    ConsoleSize: list[int] | None
    Container: NotRequired[Dropped]  # the path also has it
    Detach: NotRequired[Dropped]  # the start request also has it


class HealthResult(TypedDict):
    """One run of a health check."""

    Start: str
    End: str
    ExitCode: int
    Output: str


class Health(TypedDict):
    """The health of a container. ``Status`` is starting, healthy or unhealthy."""

    Status: str
    FailingStreak: int
    Log: list[HealthResult]


class OciImage(TypedDict, total=False):
    """The fields of an OCI image config that the engine reads. Any field may be missing."""

    os: str
    architecture: str
    variant: str
    config: dict[str, object] | None
