"""TypedDicts for a loaded Compose project, in the long syntax that ``docker compose config`` prints.

Plain dicts are used because the data is merged, hashed and printed. ``schema.py`` produces them, and a test checks that
both modules declare the same keys. A key is ``Required`` if it is always present after loading.

Sizes are byte counts stored as strings, durations are strings such as ``1m30s``, and host paths are absolute.
"""

from typing import Any, Literal, Required, TypedDict

Labels = dict[str, str]
Variables = dict[str, str | None]
"""Environment variables. A value of None means that the variable is unset in the container."""
ResourceKind = Literal["networks", "volumes", "secrets", "configs"]
FileKind = Literal["secrets", "configs"]
HookKind = Literal["post_start", "pre_stop"]


class Port(TypedDict, total=False):
    """A published port. ``published`` is the host port or port range. If it is absent, the engine chooses a port."""

    target: Required[int]
    protocol: Required[str]
    published: str
    host_ip: str
    mode: str
    name: str
    app_protocol: str


class BindOptions(TypedDict, total=False):
    """The options of a mount of type ``bind``."""

    create_host_path: bool
    recursive: str
    propagation: str
    selinux: str


class VolumeOptions(TypedDict, total=False):
    """The options of a mount of type ``volume``."""

    nocopy: bool
    subpath: str
    labels: Labels


class TmpfsOptions(TypedDict, total=False):
    """The options of a mount of type ``tmpfs``."""

    size: str
    mode: int


class Mount(TypedDict, total=False):
    """An entry in a service's ``volumes``. ``source`` is a host path or volume name, or absent if anonymous."""

    type: Required[Literal["bind", "volume", "tmpfs", "image", "npipe", "cluster"]]
    target: Required[str]
    source: str
    read_only: bool
    consistency: str
    bind: BindOptions
    volume: VolumeOptions
    tmpfs: TmpfsOptions
    image: dict[str, str]


class FileUse(TypedDict, total=False):
    """A reference from a service or build to the secret or config named ``source``. ``mode`` is an octal string."""

    source: Required[str]
    target: str
    uid: str
    gid: str
    mode: str


class Ulimit(TypedDict):
    """A resource limit with separate soft and hard values."""

    soft: int
    hard: int


class Build(TypedDict, total=False):
    """How to build a service's image. ``context`` is a directory or a URL, and ``dockerfile`` is relative to it."""

    context: Required[str]
    dockerfile: str
    dockerfile_inline: str
    program: str
    """An external builder such as ko or Jib. This key is internal, and is not valid in Compose files."""
    additional_contexts: dict[str, str]
    args: Variables
    labels: Labels
    secrets: list[FileUse]
    ssh: list[str]
    target: str
    tags: list[str]
    platforms: list[str]
    network: str
    extra_hosts: list[str]
    no_cache: bool
    no_cache_filter: list[str]
    cache_from: list[str]
    cache_to: list[str]
    pull: bool
    privileged: bool
    entitlements: list[str]
    isolation: str
    provenance: str
    sbom: str
    shm_size: str
    ulimits: dict[str, int | Ulimit]


class Healthcheck(TypedDict, total=False):
    """A health check. ``test`` starts with CMD, CMD-SHELL or NONE."""

    test: list[str]
    disable: bool
    retries: int
    interval: str
    timeout: str
    start_period: str
    start_interval: str


class Hook(TypedDict, total=False):
    """A command that runs in a service's container: after its start, before it stops, or after a sync."""

    command: list[str] | None
    user: str
    working_dir: str
    privileged: bool
    environment: Variables


class WatchRule(TypedDict, total=False):
    """A rule in ``develop.watch``. It is validated only by commands that watch files."""

    path: str
    action: str
    target: str
    ignore: list[str]
    include: list[str]
    initial_sync: bool
    exec: Hook


class Develop(TypedDict, total=False):
    """The settings of ``ctl compose watch`` and ``ctl dev``."""

    watch: list[WatchRule]


class Dependency(TypedDict, total=False):
    """An item of ``depends_on``, or a dependency that a link or a shared namespace implies."""

    condition: Required[str]
    required: Required[bool]
    restart: bool


class Endpoint(TypedDict, total=False):
    """A service's connection to a network."""

    aliases: list[str]
    ipv4_address: str
    ipv6_address: str
    link_local_ips: list[str]
    mac_address: str
    interface_name: str
    priority: int
    gw_priority: int
    use_service_name_alias: bool
    driver_opts: Labels


class Device(TypedDict):
    """A device of the host, or a CDI device if ``source`` contains ``=``."""

    source: str
    target: str
    permissions: str


class DeviceRequest(TypedDict, total=False):
    """A request for devices such as GPUs. A ``count`` of -1 means all."""

    driver: str
    count: int
    device_ids: list[str]
    capabilities: list[str]
    options: Labels


class Resources(TypedDict, total=False):
    """The limits or the reservations of a service."""

    cpus: float
    memory: str
    pids: int
    devices: list[DeviceRequest]
    generic_resources: Any


class RestartPolicy(TypedDict, total=False):
    """The ``deploy.restart_policy`` section, which takes precedence over a service's ``restart``."""

    condition: str
    max_attempts: int
    delay: str
    window: str


class Deploy(TypedDict, total=False):
    """A service's ``deploy`` section. The fields typed as Any apply only to Docker Swarm."""

    replicas: int
    labels: Labels
    resources: dict[Literal["limits", "reservations"], Resources]
    restart_policy: RestartPolicy
    mode: Any
    endpoint_mode: Any
    rollback_config: Any
    update_config: Any
    placement: Any


class Logging(TypedDict, total=False):
    """The log driver and its options."""

    driver: str
    options: Labels


class Service(TypedDict, total=False):
    """A service, after the loader has applied ``extends``, ``env_file`` and ``label_file``."""

    # The image
    image: str
    build: Build
    platform: str
    pull_policy: str
    pull_refresh_after: str
    develop: Develop
    # The process. None for a command or entrypoint restores the image's own.
    command: list[str] | None
    entrypoint: list[str] | None
    environment: Variables
    user: str
    group_add: list[str]
    working_dir: str
    init: bool
    stdin_open: bool
    tty: bool
    # The life cycle
    container_name: str
    profiles: list[str]
    depends_on: dict[str, Dependency]
    scale: int
    deploy: Deploy
    restart: str
    healthcheck: Healthcheck
    pre_start: list[PreStartHook]
    post_start: list[Hook]
    pre_stop: list[Hook]
    stop_signal: str
    stop_grace_period: str
    attach: bool
    logging: Logging
    labels: Labels
    annotations: Labels
    # The network. A service has either ``networks`` or a ``network_mode``.
    networks: dict[str, Endpoint]
    network_mode: str
    ports: list[Port]
    expose: list[str]
    hostname: str
    domainname: str
    mac_address: str
    dns: list[str]
    dns_opt: list[str]
    dns_search: list[str]
    extra_hosts: list[str]
    links: list[str]
    external_links: list[str]
    # Files and devices
    volumes: list[Mount]
    volumes_from: list[str]
    tmpfs: list[str]
    shm_size: str
    secrets: list[FileUse]
    configs: list[FileUse]
    storage_opt: Labels
    devices: list[Device]
    device_cgroup_rules: list[str]
    gpus: list[DeviceRequest]
    # Isolation
    privileged: bool
    read_only: bool
    cap_add: list[str]
    cap_drop: list[str]
    security_opt: list[str]
    sysctls: Labels
    ipc: str
    pid: str
    uts: str
    userns_mode: str
    cgroup: str
    cgroup_parent: str
    runtime: str
    isolation: str
    # Limits
    cpus: float
    cpuset: str
    cpu_count: int
    cpu_percent: int
    cpu_shares: int
    cpu_quota: int
    cpu_period: int
    cpu_rt_period: int
    cpu_rt_runtime: int
    mem_limit: str
    mem_reservation: str
    memswap_limit: str
    mem_swappiness: int
    oom_kill_disable: bool
    oom_score_adj: int
    pids_limit: int
    ulimits: dict[str, int | Ulimit]
    # These are not supported, and are only printed: see ``supported_keys.py``
    use_api_socket: bool
    blkio_config: Any
    credential_spec: Any
    provider: Any
    models: Any
    umask: Any


class PreStartHook(Service, total=False):
    """A container that must exit successfully before its service starts. ``schema.CONTAINER`` lists its keys."""

    per_replica: bool


class Resource(TypedDict, total=False):
    """A top-level volume definition, and the base type for networks, secrets and configs.

    ``name`` is the resource's name in the engine. Compose never creates or removes an ``external`` resource.
    """

    name: Required[str]
    external: bool
    driver: str
    driver_opts: Labels
    labels: Labels


class AddressPool(TypedDict, total=False):
    """A subnet of a network."""

    subnet: str
    ip_range: str
    gateway: str
    aux_addresses: Labels


class Ipam(TypedDict, total=False):
    """How a network assigns addresses."""

    driver: str
    options: Labels
    config: list[AddressPool]


class Network(Resource, total=False):
    """A top-level network definition. An ``internal`` network has no external connectivity."""

    internal: bool
    attachable: bool
    enable_ipv4: bool
    enable_ipv6: bool
    ipam: Ipam


class FileResource(Resource, total=False):
    """A secret or config, whose data comes from a file, an environment variable or inline ``content``."""

    file: str
    environment: str
    content: str
    template_driver: str


class Model(TypedDict):
    """The top-level sections of a Compose project. Each section maps names to definitions."""

    services: dict[str, Service]
    networks: dict[str, Network]
    volumes: dict[str, Resource]
    secrets: dict[str, FileResource]
    configs: dict[str, FileResource]


def model_of(services: dict[str, Service]) -> Model:
    """Return a Compose model that contains ``services``, but no networks, volumes, secrets or configs."""
    return {"services": services, "networks": {}, "volumes": {}, "secrets": {}, "configs": {}}
