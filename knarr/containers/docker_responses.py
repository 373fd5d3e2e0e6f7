"""Typed dictionaries for the Docker API's responses.

Most types list only the fields that ctl reads. Types that the engine also uses list every field that it sends, so that
mypy checks both sides. ctl imports this module only for annotations (``if TYPE_CHECKING:``).
"""

from typing import NotRequired, TypedDict


class Port(TypedDict):
    """An exposed port in a container listing. ``IP`` and ``PublicPort`` are present only if it is published."""

    PrivatePort: int
    Type: str
    IP: NotRequired[str]
    PublicPort: NotRequired[int]


class PortBinding(TypedDict):
    """The address on the host at which a port is published."""

    HostIp: str
    HostPort: str


class MountPoint(TypedDict):
    """A mount in a container. ``Name`` is present only for volumes."""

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
    """A container's network endpoints and its port bindings, which are keyed by ``PORT/PROTOCOL``."""

    Ports: dict[str, list[PortBinding] | None] | None


class ContainerSummary(TypedDict):
    """An item of ``GET /containers/json``. The size fields are present only if the client requests them."""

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
    ExposedPorts: NotRequired[dict[str, object] | None]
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
    """The knarr-specific fields in the response to a container inspection."""

    WasStopped: NotRequired[bool]
    """Whether the container's last run ended because it was told to stop."""
    ServedBy: NotRequired[str]
    """The program on the host that handles traffic in place of this container."""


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
    """The default container settings that an image defines."""

    Env: list[str] | None
    Volumes: dict[str, object] | None


class ImageDetails(TypedDict):
    """The response to ``GET /images/NAME/json``."""

    Id: str
    Config: ImageConfig


class ImageSummary(TypedDict):
    """An item of ``GET /images/json``. ``Containers`` and ``SharedSize`` are -1 if they were not computed."""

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
    """A network's IP address management settings."""

    Config: NotRequired[list[Pool] | None]


class Resource(TypedDict):
    """An inspected network or volume. The optional fields apply only to networks."""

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
    """The response to ``POST /KIND/prune``, which lists the deleted objects.

    ``SpaceReclaimed`` is absent for networks.
    """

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
    progress: str
    progressDetail: ProgressDetail
    aux: object
    errorDetail: ErrorDetail
    error: str


class Actor(TypedDict):
    """The object that an event is about, such as a container."""

    ID: str
    Attributes: dict[str, str]


LegacyEventFields = TypedDict("LegacyEventFields", {"status": str, "id": str, "from": str}, total=False)
"""Deprecated fields that container and image events still include for old clients."""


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
    """A container's CPU statistics. The host's CPU time is included only while the container is running."""

    cpu_usage: CpuUsage
    throttling_data: dict[str, int]
    system_cpu_usage: NotRequired[int]
    online_cpus: NotRequired[int]


class MemoryStats(TypedDict, total=False):
    """A container's memory usage, which is empty unless it is running. ``stats`` holds the cgroup's counters."""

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
