"""The daemon: connects network, images, pods and streams, and serves them on one unix socket.

It may be killed at any time: pods keep running under their supervisors. The next start reconciles the records with
the state of the kernel (``pod/recovery.py``).
"""

import asyncio
import fcntl
import functools
import logging
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from knarr.concurrency import progress
from knarr.concurrency.tasks import TaskGroup, in_thread
from knarr.cri_runtime import engine
from knarr.cri_runtime.build import context_cache
from knarr.cri_runtime.build.cache_limit import DEFAULT_BYTES
from knarr.cri_runtime.build.pod_runner import PodRunner
from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.cgroups.emulated import EmulatedCgroups
from knarr.cri_runtime.engine import sockets
from knarr.cri_runtime.network import CNINetwork
from knarr.cri_runtime.network.assigned_cidr import AssignedNetwork
from knarr.cri_runtime.network.bridge import CLUSTER_CIDRS
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.types import HostNetwork, Network
from knarr.cri_runtime.nri.plugins import Plugins
from knarr.cri_runtime.pod.cdi import DIRECTORIES
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.engine_activation import EngineActivator
from knarr.cri_runtime.pod.execs import Execs
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.layer_usage import LayerUsage
from knarr.cri_runtime.pod.records import Records
from knarr.cri_runtime.pod.recovery import recover
from knarr.cri_runtime.pod.resources import update_resources
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.shared_proxy.sharing import SharedProxy
from knarr.cri_runtime.pod.shim_client import Zygote
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.cri_runtime.pod.stats import Stats
from knarr.cri_runtime.service.images import IMAGE_SERVICES, add_image_services, open_images
from knarr.cri_runtime.service.metrics import RuntimeMetrics
from knarr.cri_runtime.service.pods import PodsService
from knarr.cri_runtime.service.runtime import Components, RuntimeService
from knarr.cri_runtime.service.streaming import StreamingServer
from knarr.linux.directories import make_top
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2_grpc
from knarr.protos.knarr import pods_pb2_grpc
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.serving import running
from knarr.storage.disk_reserve import fill_reserve, make_room
from knarr.storage.files import make_directory

log = logging.getLogger(__name__)

RUNTIME_SERVICE = "runtime.v1.RuntimeService"
HOSTNAME_MAX = 64
RESERVE_S = 15
"""The interval, in seconds, at which the daemon replenishes the disk space that it reserves for emergencies."""


@dataclass(frozen=True)
class Config:
    """The daemon's settings, which correspond to the flags of ``python -m knarr.cri_runtime``."""

    root: Path
    state: Path
    listen: str = "unix:///run/knarr/cri.sock"
    registries: Path | None = None
    certs_dir: Path | None = None
    registry_containers: Path | None = None
    borrowed_port_file: Path | None = None
    proxy_file: Path | None = None
    policy_holders_dir: Path | None = None
    cni_conf_dir: Path | None = None
    cni_bin_dir: Path = Path("/opt/cni/bin")
    pod_cidr: str = "10.244.0.0/24"
    cluster_cidr: str = ",".join(CLUSTER_CIDRS)
    cluster_dns: str = "10.96.0.10"
    bridge: str = "knarr0"
    host_netns: Path | None = None
    node_ip: str = ""
    node_name: str = ""
    kubelet_port: int = 10250
    node_api_server: str = ""
    address_table: str = ""
    stream_listen: str = "127.0.0.1:0"
    nri_socket: Path | None = None
    cdi_spec_dirs: str = DIRECTORIES
    engine_dir: Path | None = None
    engine_tcp: str = ""
    engine_log_max_size: str = ""
    engine_log_max_files: str = ""
    build_cache_max_size: int = DEFAULT_BYTES
    id_emulation: bool = True
    userns_launcher: str = ""
    keep_id: bool = False

    @property
    def host_network(self) -> HostNetwork | None:
        """The settings of the node's private network namespace, or None if the node uses the host's network."""
        if self.host_netns is None:
            return None
        hostname = self.node_name[:HOSTNAME_MAX]
        return HostNetwork(self.host_netns.absolute(), self.node_ip, hostname, self.kubelet_port, self.node_api_server)

    def describe(self) -> dict[str, Any]:
        """Return the settings as strings, for the response to the CRI Status call."""
        return {name: "" if value is None else str(value) for name, value in asdict(self).items()}


async def serve(config: Config) -> None:
    """Run the daemon until the task is canceled. Pods keep running afterwards.

    Raises OSError if the daemon cannot start.
    """
    async with AsyncExitStack() as stack:
        make_room(config.root)
        prepare(config)
        stack.enter_context(lock_root(config.root))
        emulates_ids = config.id_emulation and PRIVILEGES.has_one_id
        # Only containers with emulated IDs need the launcher's AppArmor profile. It is avoided otherwise, because other
        # profiles may reject signals from a process that has a profile.
        zygote = Zygote(config.userns_launcher if emulates_ids else "")  # before gRPC starts threads
        zygote.start()
        stack.callback(zygote.close)
        records = Records(config.root)
        stack.callback(records.close)
        network = make_network(config)
        stack.push_async_callback(network.aclose)
        opened = open_images(
            (config.root / "images").resolve(),  # builds mount its directories, and the shim follows no links
            config.registries,
            config.certs_dir,
            config.registry_containers,
            config.borrowed_port_file,
        )
        images = await stack.enter_async_context(opened)
        images.builder.cache_limit.bytes_max = config.build_cache_max_size
        images.store.make_room = functools.partial(make_room, config.root)
        runtime = RuntimeState(config.root, config.state, records, detect(), images.store, network, zygote)
        runtime.host_network = config.host_network
        runtime.emulates_ids = emulates_ids
        runtime.keeps_id = config.keep_id
        runtime.cdi_directories = [Path(path) for path in config.cdi_spec_dirs.split(",") if path]
        runtime.shared_proxy = SharedProxy(config.cluster_cidr.split(","), config.policy_holders_dir)
        stack.push_async_callback(runtime.shared_proxy.aclose)
        containers = Containers(runtime)
        sandboxes = Sandboxes(runtime, containers)
        execs = Execs(runtime)
        layers = LayerUsage(runtime)
        stack.callback(execs.close)
        stack.callback(layers.close)
        stack.push_async_callback(_disconnect, runtime)
        runtime.tasks = await stack.enter_async_context(TaskGroup())
        await stack.enter_async_context(runtime.operations)
        streaming = StreamingServer(config.stream_listen)
        await streaming.start()
        stack.push_async_callback(streaming.aclose)  # before the tasks end: closing a stream starts one
        await _set_up_network(network)
        await recover(runtime, sandboxes, containers)
        for sandbox in runtime.sandboxes.values():
            if sandbox.record.ready:
                runtime.shared_proxy.reopen(runtime.sandbox_state(sandbox.record.id))
        images.builder.runner = PodRunner.after_recovery(runtime)
        if config.nri_socket is not None:
            update = functools.partial(update_resources, runtime, notify_plugins=False)
            runtime.hooks = plugins = Plugins(runtime, update)
            await stack.enter_async_context(plugins.serving(config.nri_socket))
        stack.push_async_callback(sandboxes.aclose)
        metrics = RuntimeMetrics()
        server = metrics_server(lambda text: metrics.describe(text, server))
        info = {
            **config.describe(),
            "build_contexts": str(images.builder.contexts.root.absolute()),
            "build_context_format": context_cache.FORMAT,
            "started_at": time.time_ns(),
            "unreadable_records": [*map(str, runtime.unreadable)],
        }
        parts = Components(runtime, sandboxes, containers, execs, Stats(runtime, layers), layers, streaming, info)
        activator = _create_activator(runtime, config, stack)
        runtime_pb2_grpc.add_RuntimeServiceServicer_to_server(metrics.instrument(RuntimeService(parts)), server)
        pods_pb2_grpc.add_PodsServicer_to_server(PodsService(runtime, sandboxes), server)
        add_image_services(server, images, streaming)
        await in_thread(fill_reserve, config.root)
        with _private_files():
            await stack.enter_async_context(
                running(server, [config.listen], services=[RUNTIME_SERVICE, *IMAGE_SERVICES])
            )
        log.info("serving", extra={"listen": config.listen, "cgroups": runtime.cgroups.version})
        stack.callback(runtime.events.close)  # otherwise the server would wait for the event streams
        stack.push_async_callback(images.workloads.aclose)  # and for the kubelet's prune stream
        stack.callback(runtime.tasks.create_task(activator.serve(), name="aftercare").cancel)
        if isinstance(runtime.cgroups, EmulatedCgroups):
            runtime.tasks.create_task(runtime.cgroups.watch(), name="memory")
        while True:
            await asyncio.sleep(RESERVE_S)
            with progress.Step("the thread pool"):  # most requests need one of its threads, too
                await in_thread(fill_reserve, config.root)


def _create_activator(runtime: RuntimeState, config: Config, stack: AsyncExitStack) -> EngineActivator:
    """Open the Docker API sockets, if enabled, and return the object that starts the Docker engine on demand.

    A failure to listen is only logged, because pods do not need the engine.
    """
    if config.engine_dir is None:
        return EngineActivator(runtime)
    path = Path(config.listen.removeprefix("unix://")).with_name(engine.SOCKET)
    listeners = []
    try:
        listeners.append(stack.enter_context(sockets.listen(path)))
        if config.engine_tcp:
            listeners.append(stack.enter_context(sockets.listen_tcp(config.engine_tcp)))
    except OSError as err:
        log.error("cannot listen for the container engine", extra={"socket": str(path), "cause": str(err)})
    return EngineActivator(runtime, engine.arguments(config.listen, config.engine_dir), listeners)


async def _set_up_network(network: Network) -> None:
    """Set up the pod network. A failure is logged and reported in CRI's NetworkReady condition, but is not raised."""
    try:
        await network.setup()
    except NetworkError as err:
        log.error("pod network is not ready", extra={"cause": str(err)})


async def _disconnect(runtime: RuntimeState) -> None:
    for sandbox in runtime.sandboxes.values():
        supervisor, sandbox.supervisor = sandbox.supervisor, None
        if supervisor is not None:
            supervisor.connection.close()


def make_network(config: Config) -> Network:
    """Create the pod network, using CNI plugins if they are configured and the built-in bridge otherwise."""
    if config.cni_conf_dir is not None:
        return CNINetwork(config.cni_conf_dir, config.cni_bin_dir, config.state / "network")

    def bridge(pod_cidr: str) -> Network:
        cluster = config.cluster_cidr.split(",")
        return isolation().pod_network(
            config.state, pod_cidr, config.bridge, cluster, config.host_network, config.address_table
        )

    return bridge(config.pod_cidr) if config.pod_cidr else AssignedNetwork(config.root / "pod-cidr", bridge)


def prepare(config: Config) -> None:
    """Create the daemon's data, state and socket directories. Raises OSError."""
    socket_dir = Path(config.listen.removeprefix("unix://")).parent
    for directory, mode in ((config.root, 0o700), (config.state, 0o700), (socket_dir, 0o755)):
        try:
            make_directory(directory, mode)
        except OSError as err:
            raise OSError(f"cannot create {directory}: {err.strerror}; choose a path that root can write to") from err
    isolation().locate_cgroups(config.state)
    make_top(config.root)
    make_directory(config.root / "containers", 0o700)
    make_top(config.root / "containers")
    check_socket_directory(socket_dir.stat(), socket_dir)


def check_socket_directory(st: os.stat_result, directory: Path) -> None:
    """Raises OSError if a user other than root and the current one could replace the socket in this directory."""
    if st.st_uid not in (0, os.geteuid()):
        raise OSError(f"{directory} belongs to user {st.st_uid}, who could replace the socket: chown it to root")
    by_others = st.st_mode & stat.S_IWOTH or (st.st_mode & stat.S_IWGRP and st.st_gid != 0)
    if by_others and not st.st_mode & stat.S_ISVTX:
        raise OSError(f"{directory} is writable by other users, who could replace the socket: chmod go-w it")


@contextmanager
def lock_root(root: Path) -> Iterator[None]:
    """Lock the data directory ``root``. Raises OSError if another daemon already holds the lock."""
    fd = os.open(root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as err:
        os.close(fd)
        raise OSError(f"another cri_runtime is using {root}: stop it, or choose another --root") from err
    try:
        yield
    finally:
        os.close(fd)


@contextmanager
def _private_files() -> Iterator[None]:
    """Set the umask temporarily, so that a socket created in the block has mode 0600 from the start."""
    before = os.umask(0o177)
    try:
        yield
    finally:
        os.umask(before)


def check_platform() -> None:
    """Exit with an error message on unsupported architectures."""
    if os.uname().machine not in ("x86_64", "aarch64"):
        sys.exit(f"error: cri_runtime runs on x86_64 and aarch64, not {os.uname().machine}")
