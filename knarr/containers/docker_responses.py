"""The Docker API's responses, with the fields that ctl reads.

A type that the engine also uses has all the fields that the engine sends, so that mypy checks both sides against it.
ctl imports this module for annotations only (``if TYPE_CHECKING:``).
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
    RW: bool


class Endpoint(TypedDict):
    """A container's settings for one network."""

    Aliases: list[str] | None
    IPAddress: str


class Networks(TypedDict):
    """The endpoints of a container, by the name of their network."""

    Networks: dict[str, Endpoint] | None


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

    ExitCode: int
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
    Pid: int
    ExitCode: int
    Error: str
    StartedAt: str
    FinishedAt: str
    Health: NotRequired[Health]


class ContainerConfig(TypedDict):
    """The settings with which a container was created."""

    Image: str
    Env: list[str] | None
    Labels: dict[str, str] | None
    WorkingDir: str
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
    NetworkMode: str
    PortBindings: dict[str, list[PortBinding] | None] | None
    Memory: int
    ShmSize: int
    Privileged: bool
    ReadonlyRootfs: bool
    CapAdd: list[str] | None
    CapDrop: list[str] | None
    Tmpfs: NotRequired[dict[str, str]]


class KnarrDetails(TypedDict):
    """What knarr's engine adds to the details of a container."""

    ServedBy: NotRequired[str]
    """The program of the host that has its place."""


class ContainerDetails(TypedDict):
    """The response to ``GET /containers/ID/json``."""

    Id: str
    Name: str
    Image: str
    Path: str
    Args: list[str] | None
    RestartCount: int
    State: ContainerState
    Config: ContainerConfig
    HostConfig: HostConfig
    Mounts: list[MountPoint]
    NetworkSettings: NetworkSettings
    Knarr: NotRequired[KnarrDetails]


class ExecDetails(TypedDict):
    """The response to ``GET /exec/ID/json``."""

    ExitCode: int | None


class ImageConfig(TypedDict, total=False):
    """The defaults of an image for its containers."""

    Env: list[str] | None
    Volumes: dict[str, object] | None


class ImageDetails(TypedDict):
    """The response to ``GET /images/NAME/json``."""

    Id: str
    Config: ImageConfig


class ImageSummary(TypedDict):
    """An item of ``GET /images/json``. ``Containers`` and ``SharedSize`` may be -1, for not computed."""

    Containers: int
    Created: int
    Id: str
    Labels: dict[str, str] | None
    ParentId: str
    RepoDigests: list[str] | None
    RepoTags: list[str] | None
    SharedSize: int
    Size: int
    VirtualSize: NotRequired[int]


class Pool(TypedDict):
    """A subnet of a network."""

    Subnet: NotRequired[str]


class IPAM(TypedDict):
    """The address management of a network."""

    Config: NotRequired[list[Pool] | None]


class Resource(TypedDict):
    """An inspected network or volume. The optional fields are those of a network."""

    Name: str
    Labels: dict[str, str] | None
    Options: dict[str, str] | None
    Internal: NotRequired[bool]
    EnableIPv6: NotRequired[bool]
    IPAM: NotRequired[IPAM]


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


class Created(TypedDict):
    """The response to the creation of a container, an exec instance, a network or an image."""

    Id: str
    Warning: NotRequired[str]
    Warnings: NotRequired[list[str] | None]


class Exit(TypedDict):
    """The response to ``POST /containers/ID/wait``."""

    StatusCode: int


class PruneReport(TypedDict, total=False):
    """The response to ``POST /KIND/prune``. It has the list of that kind, and except for networks the bytes."""

    ContainersDeleted: list[str] | None
    NetworksDeleted: list[str] | None
    VolumesDeleted: list[str] | None
    ImagesDeleted: list[dict[str, str]] | None
    SpaceReclaimed: int


class BuildCacheRecord(TypedDict):
    """An entry of the build cache."""

    ID: str
    Type: str
    Description: str
    InUse: bool
    Shared: bool
    Size: int
    CreatedAt: str
    LastUsedAt: str
    UsageCount: int


class DiskUsage(TypedDict):
    """The response to ``GET /system/df``."""

    LayersSize: int
    Images: list[ImageSummary] | None
    Containers: list[ContainerSummary] | None
    Volumes: list[Volume] | None
    BuildCache: list[BuildCacheRecord] | None


# --- streams ---------------------------------------------------------------------------------------------------------


class ProgressDetail(TypedDict, total=False):
    """The transferred and the total bytes of a layer."""

    current: int
    total: int


class ErrorDetail(TypedDict):
    """Why a stream has failed. ``code`` is the exit code of a build step."""

    code: NotRequired[int]
    message: str


class JsonMessage(TypedDict, total=False):
    """A line of the output of a pull, push, load or build."""

    status: str
    stream: str
    id: str
    progressDetail: ProgressDetail
    aux: object
    errorDetail: ErrorDetail
    error: str


class Actor(TypedDict):
    """The object of an event."""

    ID: str
    Attributes: dict[str, str]


LegacyEventFields = TypedDict("LegacyEventFields", {"status": str, "id": str, "from": str}, total=False)
"""What the events of containers and images repeat for old clients."""


class Event(LegacyEventFields):
    """A line of ``GET /events``."""

    Type: str
    Action: str
    Actor: Actor
    scope: str
    time: int
    timeNano: int


# --- stats -----------------------------------------------------------------------------------------------------------


class CpuUsage(TypedDict):
    """CPU time, in nanoseconds."""

    total_usage: int
    usage_in_kernelmode: int
    usage_in_usermode: int


class CpuStats(TypedDict):
    """The CPU time of a container, and while it runs also the host's."""

    cpu_usage: CpuUsage
    throttling_data: dict[str, int]
    system_cpu_usage: NotRequired[int]
    online_cpus: NotRequired[int]


class MemoryStats(TypedDict, total=False):
    """The memory of a container; empty unless it runs. ``stats`` has the counters of its cgroup."""

    usage: int
    max_usage: int
    stats: dict[str, int]
    failcnt: int
    limit: int


class PidsStats(TypedDict, total=False):
    """The number of threads in a container."""

    current: int
    limit: int


class BlkioEntry(TypedDict):
    """A counter of one block device and one operation."""

    major: int
    minor: int
    op: str
    value: int


class NetworkStats(TypedDict):
    """The counters of a network device."""

    rx_bytes: int
    rx_packets: int
    rx_errors: int
    rx_dropped: int
    tx_bytes: int
    tx_packets: int
    tx_errors: int
    tx_dropped: int


class Sample(TypedDict):
    """The resource usage of a container at the time ``read``."""

    read: str
    pids_stats: PidsStats
    blkio_stats: dict[str, list[BlkioEntry] | None]
    num_procs: int
    storage_stats: dict[str, int]
    cpu_stats: CpuStats
    memory_stats: MemoryStats
    networks: NotRequired[dict[str, NetworkStats]]


class Stats(Sample):
    """A line of ``GET /containers/ID/stats``, which repeats parts of the previous sample."""

    preread: str
    precpu_stats: CpuStats
    name: str
    id: str
