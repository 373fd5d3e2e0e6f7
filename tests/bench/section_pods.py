"""Pods through CRI: knarr's runtime against containerd with runc and with crun, one call sequence for all."""

import json
import select
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
from bench.grpcload import Caller, CallFailed
from bench.image import REFERENCE, unpack, write_image
from bench.processes import (
    PYTHON,
    folder,
    naming,
    need,
    need_root,
    network_namespace,
    process,
    pss_mib,
    version,
    wait_until,
)
from bench.report import MEDIAN, Row, Section, Skip, by_round, median, quantity

from knarr.protos.cri import runtime_pb2 as pb
from knarr.protos.cri import runtime_pb2_grpc as rpc

NAME = "pods"
PODS_PER_ROUND = 10
EXECS_PER_ROUND = 40
HELD = 10
PARALLEL = 16
AT_ONCE = 48
REST_S = 0.25
"""The pause after a pod, so that a runtime's background work, such as deleting devices or preparing sandboxes, does not
affect the next runtime's measurement."""
CNI_BIN = Path("/usr/lib/cni")

Samples = dict[tuple[str, str], list[float]]

CONTAINERD = """version = 2
root = "{dir}/root"
state = "{dir}/state"
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.internal.v1.opt"]
[grpc]
  address = "{dir}/sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{image}"
  restrict_oom_score_adj = true
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{cni}"
    conf_dir = "{dir}/cni"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
    BinaryName = "runc"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.crun]
    runtime_type = "io.containerd.runc.v2"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.crun.options]
    BinaryName = "crun"
"""

CNI = {
    "cniVersion": "1.0.0",
    "name": "bench",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "bench0",
            "isGateway": True,
            "ipam": {"type": "host-local", "dataDir": "", "ranges": [[{"subnet": "10.199.0.0/24"}]]},
        }
    ],
}


class Runtime:
    """A CRI socket and the calls that create, use and remove a pod."""

    def __init__(self, name: str, socket: Path, handler: str = "", pid: int = 0) -> None:
        self.name = name
        self.handler = handler
        self.pid = pid
        self.directory = socket.parent  # in the arguments of every process that the daemon starts, or of an ancestor
        self.logs = self.directory / "pod-logs"
        self.channel = grpc.insecure_channel(f"unix:{socket}", options=[("grpc.default_authority", "localhost")])
        self.stub = rpc.RuntimeServiceStub(self.channel)
        self._socket = str(socket)
        self._own = threading.local()

    def call(self, name: str, request: Any) -> Any:
        """One call of RuntimeService. Raises Skip, naming the runtime and the call, when it fails."""
        return _run_blocking(self._call_steps(self._caller(), name, request))

    def start(self) -> tuple[str, str]:
        """Start a pod, and return its ID and its container's ID. Raises Skip."""
        return _run_blocking(self._start_steps(self._caller()))

    def start_many(self, count: int, at_once: int) -> tuple[list[tuple[str, float]], list[Skip]]:
        """Start pods, ``at_once`` at a time. Returns each pod's ID with its startup time in ms, and the errors.

        Uses a single thread: a thread per client consumed a fifth of two CPUs, at the expense of the runtime.
        """
        numbers = iter(range(count))
        done: list[tuple[str, float]] = []
        failed: list[Skip] = []

        def client(caller: Caller) -> Iterator[None]:
            for _ in numbers:
                start = time.perf_counter()
                try:
                    sandbox, _ = yield from self._start_steps(caller)
                    done.append((sandbox, (time.perf_counter() - start) * 1e3))
                except Skip as err:
                    failed.append(err)

        callers = [Caller(self._socket) for _ in range(at_once)]
        clients = {caller.fileno(): client(caller) for caller in callers}
        with select.epoll() as waiting:
            for fd, steps in clients.items():
                waiting.register(fd, select.EPOLLIN)
                next(steps)
            while clients:
                for fd, _ in waiting.poll():
                    if next(clients[fd], "ended"):
                        waiting.unregister(fd)
                        del clients[fd]
        for caller in callers:
            caller.close()
        return done, failed

    def _caller(self) -> Caller:
        """Return the calling thread's connection."""
        if not hasattr(self._own, "caller"):
            self._own.caller = Caller(self._socket)
        caller: Caller = self._own.caller
        return caller

    def _call_steps(self, caller: Caller, name: str, request: Any) -> Generator[None, None, Any]:
        """Perform a call, yielding before each wait on the socket."""
        try:
            caller.send(f"/runtime.v1.RuntimeService/{name}", request.SerializeToString())
            response = None
            while response is None:
                yield
                response = caller.receive()
        except (CallFailed, OSError) as err:
            raise Skip(f"{self.name}: {name}: {err}") from err
        return getattr(pb, name + "Response").FromString(response)

    def _start_steps(self, caller: Caller) -> Generator[None, None, tuple[str, str]]:
        """RunPodSandbox, CreateContainer, StartContainer; the ids of the pod and the container."""
        uid = str(uuid.uuid4())
        pod = pb.PodSandboxConfig(
            metadata=pb.PodSandboxMetadata(name=f"bench-{uid[:8]}", uid=uid, namespace="bench"),
            log_directory=str(self.logs / uid),
        )
        pod.linux.SetInParent()
        request = pb.RunPodSandboxRequest(config=pod, runtime_handler=self.handler)
        sandbox = (yield from self._call_steps(caller, "RunPodSandbox", request)).pod_sandbox_id
        config = pb.ContainerConfig(
            metadata=pb.ContainerMetadata(name="main"),
            image=pb.ImageSpec(image=REFERENCE),
            command=["/bin/sleep", "3600"],
            log_path="main.log",
        )
        config.linux.SetInParent()
        create = pb.CreateContainerRequest(pod_sandbox_id=sandbox, config=config, sandbox_config=pod)
        container = (yield from self._call_steps(caller, "CreateContainer", create)).container_id
        yield from self._call_steps(caller, "StartContainer", pb.StartContainerRequest(container_id=container))
        return sandbox, container

    def exec_true(self, container: str) -> None:
        """ExecSync /bin/true. Raises Skip when that fails."""
        request = pb.ExecSyncRequest(container_id=container, cmd=["/bin/true"], timeout=10)
        if self.call("ExecSync", request).exit_code != 0:
            raise Skip(f"{self.name}: exec of /bin/true failed")

    def stop(self, sandbox: str) -> None:
        """StopPodSandbox, RemovePodSandbox."""
        self.call("StopPodSandbox", pb.StopPodSandboxRequest(pod_sandbox_id=sandbox))
        self.call("RemovePodSandbox", pb.RemovePodSandboxRequest(pod_sandbox_id=sandbox))

    def is_ready(self) -> bool:
        """Whether the daemon is up and its network is ready."""
        try:
            status = self.stub.Status(pb.StatusRequest(), timeout=2).status
        except grpc.RpcError:
            return False
        return all(condition.status for condition in status.conditions)


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("containerd", "ctr", "runc", "unshare", "nsenter", "ip")
    if not (CNI_BIN / "bridge").exists():
        raise Skip(f"the CNI plugins are not in {CNI_BIN}")
    section = Section(
        NAME,
        "Pods",
        facts=(
            "Pods are started through CRI on a bridge network, with the image already present. A start "
            "consists of RunPodSandbox, CreateContainer and StartContainer for a container that runs "
            f"`sleep`. The runtimes take turns, with a pause of {REST_S} s after each pod. knarr uses the "
            "pause to prepare the next sandbox, or up to 16 sandboxes after concurrent starts. State "
            "directories are on a tmpfs, like /run. The memory per pod covers all the processes that the "
            f"pod adds. containerd uses its default settings, runc {version('runc', '--version')} and the "
            "bridge CNI plugin."
        ),
    )
    samples: Samples = {}
    with folder() as path, network_namespace() as inside, ExitStack() as stack:
        image = path / "image.tar"
        write_image(image)
        bare = _bare(path, image)
        runtimes = _start_all(stack, path, inside, image)
        _measure(samples, runtimes, rounds)
    section.rows = _rows(samples, bare, rounds)
    return section


def _measure(samples: Samples, runtimes: list[Runtime], rounds: int) -> None:
    for runtime in runtimes:
        runtime.stop(runtime.start()[0])
    for _ in range(rounds):
        _round(samples, runtimes)
    for runtime in runtimes:
        _memory(samples, runtime)
    failed = {runtime.name for _ in range(rounds) for runtime in runtimes if not _parallel(samples, runtime)}
    for name in failed:  # the table then shows the figure as missing
        samples["parallel", name] = samples["at once", name] = []


def _start_all(stack: ExitStack, path: Path, inside: list[str], image: Path) -> list[Runtime]:
    ours = start_ours(stack, path, inside, image)
    socket, pid = _start_containerd(stack, path, inside, image)
    name = f"containerd {version('containerd', '--version')}"
    runtimes = [ours, Runtime(f"{name} with runc", socket, "runc", pid)]
    crun = Runtime(f"{name} with crun", socket, "crun", pid)
    try:
        crun.stop(crun.start()[0])
    except Skip:
        return runtimes  # some crun releases reject some cgroup layouts; the table then omits crun
    return [*runtimes, crun]


def start_ours(stack: ExitStack, path: Path, inside: list[str], image: Path) -> Runtime:
    """Start knarr's runtime under ``path`` and load the image. ``stack`` stops it. Raises Skip."""
    base = path / "knarr"
    _in_memory(stack, base / "state")
    command = [PYTHON, "-m", "knarr.cri_runtime", "--root", f"{base}/root", "--state", f"{base}/state"]
    command += ["--listen", f"unix://{base}/sock", "--bridge", "bench1", "--pod-cidr", "10.198.0.0/22"]
    stack.callback(subprocess.run, [*inside, *command, "--teardown"], capture_output=True)
    child = stack.enter_context(process([*inside, *command], base / "log"))
    runtime = Runtime("knarr", base / "sock", pid=child.pid)
    stack.callback(remove_all, runtime)
    wait_until(runtime.is_ready, "cri_runtime", child, base / "log")
    _load(runtime.channel, image)
    return runtime


def _in_memory(stack: ExitStack, state: Path) -> None:
    """Mount a tmpfs for state that need not survive a reboot, which both runtimes normally keep under /run."""
    state.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "state", state], check=True)
    stack.callback(subprocess.run, ["umount", "-l", state], check=True)


def _load(channel: grpc.Channel, image: Path) -> None:
    from knarr.protos.knarr import images_pb2, images_pb2_grpc

    data = image.read_bytes()
    chunks = (images_pb2.Chunk(data=data[at : at + (1 << 20)]) for at in range(0, len(data), 1 << 20))
    images_pb2_grpc.ImagesStub(channel).Load(chunks, timeout=60)


def _start_containerd(stack: ExitStack, path: Path, inside: list[str], image: Path) -> tuple[Path, int]:
    base = path / "containerd"
    _in_memory(stack, base / "state")
    (base / "cni").mkdir()
    CNI["plugins"][0]["ipam"]["dataDir"] = f"{base}/ipam"  # type: ignore[index]
    (base / "cni" / "bench.conflist").write_text(json.dumps(CNI))
    (base / "config.toml").write_text(CONTAINERD.format(dir=base, image=REFERENCE, cni=CNI_BIN))
    child = stack.enter_context(process([*inside, "containerd", "--config", f"{base}/config.toml"], base / "log"))
    runtime = Runtime("containerd", base / "sock")
    stack.callback(remove_all, runtime)
    wait_until(runtime.is_ready, "containerd", child, base / "log")
    load = ["ctr", "--address", f"{base}/sock", "-n", "k8s.io", "images", "import", str(image)]
    subprocess.run(load, check=True, capture_output=True)
    return base / "sock", child.pid


def remove_all(runtime: Runtime) -> None:
    """Remove every pod that an interrupted run left behind."""
    try:
        for pod in runtime.stub.ListPodSandbox(pb.ListPodSandboxRequest(), timeout=5).items:
            runtime.stop(pod.id)
    except grpc.RpcError, Skip:
        pass  # the daemon has exited, so its pods cannot be listed


def _round(samples: Samples, runtimes: list[Runtime]) -> None:
    for number in range(PODS_PER_ROUND):
        for runtime in runtimes if number % 2 == 0 else reversed(runtimes):
            with _timed(samples, "start", runtime):
                sandbox, _ = runtime.start()
            with _timed(samples, "stop", runtime):
                runtime.stop(sandbox)
            time.sleep(REST_S)
    pods = [(runtime, *runtime.start()) for runtime in runtimes]
    for number in range(EXECS_PER_ROUND):
        for runtime, _, container in pods if number % 2 == 0 else reversed(pods):
            with _timed(samples, "exec", runtime):
                runtime.exec_true(container)
    for runtime, sandbox, _ in pods:
        runtime.stop(sandbox)


@contextmanager
def _timed(samples: Samples, what: str, runtime: Runtime) -> Iterator[None]:
    start = time.perf_counter()
    yield
    samples.setdefault((what, runtime.name), []).append((time.perf_counter() - start) * 1e3)


def _memory(samples: Samples, runtime: Runtime) -> None:
    before = naming(runtime.directory)
    pods = [runtime.start()[0] for _ in range(HELD)]
    added = naming(runtime.directory).keys() - before.keys()
    samples["memory", runtime.name] = [sum(pss_mib(pid) for pid in added) / HELD]
    samples["daemon", runtime.name] = [pss_mib(runtime.pid)]
    for pod in pods:
        runtime.stop(pod)


def _parallel(samples: Samples, runtime: Runtime) -> bool:
    """Record the rate and each startup time, and return whether all pods started."""
    time.sleep(4 * REST_S)
    start = time.perf_counter()
    started, failed = runtime.start_many(AT_ONCE, PARALLEL)
    rate = AT_ONCE / (time.perf_counter() - start)
    with ThreadPoolExecutor(PARALLEL) as pool:
        list(pool.map(runtime.stop, [sandbox for sandbox, _ in started]))
    samples.setdefault(("parallel", runtime.name), []).append(rate)
    samples.setdefault(("at once", runtime.name), []).extend(took for _, took in started)
    for error in failed:
        print(f"  not measured: {PARALLEL} pods at once: {error}", file=sys.stderr)
    return not failed


def _run_blocking[T](steps: Generator[None, None, T]) -> T:
    """Run ``steps`` to completion with blocking waits, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


@dataclass(frozen=True)
class Bare:
    """Median times in ms of runc and crun without a daemon: the baseline for containerd's figures."""

    run_ms: dict[str, float]


def _bare(path: Path, image: Path) -> Bare:
    """``runc run`` and ``crun run`` of /bin/true in a bundle of the same image."""
    bundle = path / "bundle"
    (bundle / "rootfs").mkdir(parents=True)
    unpack(image, bundle / "rootfs")
    subprocess.run(["runc", "spec"], cwd=bundle, check=True)
    spec: dict[str, Any] = json.loads((bundle / "config.json").read_text())
    spec["process"].update(terminal=False, args=["/bin/true"])
    (bundle / "config.json").write_text(json.dumps(spec))
    medians = {}
    for tool in ("runc", "crun"):
        times = [took for number in range(12) if (took := _run_once(tool, bundle, f"bench-{number}")) is not None]
        if times:
            medians[tool] = median(times)
    return Bare(medians)


def _run_once(tool: str, bundle: Path, name: str) -> float | None:
    start = time.perf_counter()
    command = [tool, "--root", str(bundle.parent / tool), "run", "--bundle", str(bundle), f"{name}-{uuid.uuid4()}"]
    try:
        result = subprocess.run(command, capture_output=True)
    except FileNotFoundError:
        return None
    return (time.perf_counter() - start) * 1e3 if result.returncode == 0 else None


def _rows(samples: Samples, bare: Bare, rounds: int) -> list[Row]:
    note = " ".join(
        f"Without containerd, `{tool} run` takes {quantity(ms, 'ms')} to run `true` in a container."
        for tool, ms in bare.run_ms.items()
    )
    rows = []
    for peer in [name for what, name in samples if what == "start" and name != "knarr"]:
        for what, noun in (
            ("start", "Time to start a pod"),
            ("exec", "Time to run `true` in a running container"),
            ("stop", "Time to stop and remove a pod"),
            ("at once", f"Time to start a pod when {PARALLEL} start at once"),
        ):
            for label, share in ((MEDIAN, 0.5), ("slowest in a round", 1.0)):
                both = (by_round(samples[what, name], rounds, share) for name in ("knarr", peer))
                rows.append(Row(f"{noun} ({label})", "ms", *both, peer, False, note if what == "start" else ""))
        for what, noun, unit, higher in (
            ("parallel", f"Pods started per second, {PARALLEL} at a time", "/s", True),
            ("memory", "Memory that each pod adds", "MiB", False),
            ("daemon", f"Memory used by the runtime's daemon with {HELD} pods", "MiB", False),
        ):
            rows.append(Row(noun, unit, samples[what, "knarr"], samples[what, peer], peer, higher))
    return rows
