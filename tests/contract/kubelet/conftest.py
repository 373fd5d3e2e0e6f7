"""Fixtures: an in-process control plane, and a kubelet on a real CRI runtime, in temporary directories.

The same tests run on Debian's containerd and on cri_runtime, so they test CRI behavior and not one runtime.
"""

import argparse
import asyncio
import contextlib
import hashlib
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from support.reservations import NetworkNumber, free_port
from support.stores import store_command
from support.waiting import until_async

import knarr.control.controllers.main as controllers
import knarr.control.kubelet.main as kubelet
import knarr.control.scheduler.main as scheduler
from knarr.control.apiserver.main import Options, serve_options
from knarr.control.client import Client, errors
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

IMAGE = "localhost/knarr-kubelet-test:1"
CGROUP_ROOT = f"/knarr_test_{os.getpid()}"
PROGRAMS = ("sh", "sleep", "cat", "ls", "ln", "env", "id", "touch", "rm", "kill")
NODE = "test-node"
NO_HOUSEKEEPING = ("--eviction-hard=", "--image-gc-high-threshold=100")
"""Prevents a full disk on the host from evicting the pods of a test."""


# -- an image from the host's binaries --


def _closure(program: Path) -> set[Path]:
    ldd = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    return {Path(path) for path in re.findall(r"(/\S+) \(0x", ldd)}


@pytest.fixture(scope="session")
def image_tar(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A docker archive of ``IMAGE``: a shell and a few programs."""
    paths = {name: shutil.which(name) for name in PROGRAMS}
    if not all(paths[name] for name in ("sh", "sleep", "cat")):
        pytest.skip("no sh, sleep and cat on this machine to make an image of")
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name in ("tmp", "etc", "dev", "proc", "sys"):
            directory = tarfile.TarInfo(name)
            directory.type, directory.mode = tarfile.DIRTYPE, 0o1777 if name == "tmp" else 0o755
            tar.addfile(directory)
        passwd = b"root:x:0:0:root:/:/bin/sh\n"
        users = tarfile.TarInfo("etc/passwd")
        users.size = len(passwd)
        tar.addfile(users, io.BytesIO(passwd))
        libraries: set[Path] = set()
        for name, path in paths.items():
            if path is not None:
                real = Path(path).resolve()
                tar.add(real, f"bin/{name}")
                libraries |= _closure(real)
        for library in sorted(libraries):
            tar.add(library.resolve(), str(library).lstrip("/"))
    blob = layer.getvalue()
    config = {
        "architecture": "amd64" if os.uname().machine == "x86_64" else "arm64",
        "os": "linux",
        "config": {"Entrypoint": ["/bin/sleep", "infinity"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(blob).hexdigest()}"]},
        "history": [{"created_by": "test"}],
    }
    name = f"{hashlib.sha256(json.dumps(config).encode()).hexdigest()}.json"
    manifest = [{"Config": name, "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    archive = tmp_path_factory.mktemp("image") / "image.tar"
    with tarfile.open(archive, "w") as tar:
        for member, data in ((name, json.dumps(config)), ("layer.tar", blob), ("manifest.json", json.dumps(manifest))):
            raw = data if isinstance(data, bytes) else data.encode()
            info = tarfile.TarInfo(member)
            info.size = len(raw)
            tar.addfile(info, io.BytesIO(raw))
    return archive


def _spawn(command: list[str], log: Path) -> "subprocess.Popen[bytes]":
    with log.open("ab") as file:
        return subprocess.Popen(command, stdout=file, stderr=file, start_new_session=True)


# -- runtimes ----------------------------------------------------------------------------------------------------


class RuntimeProcess:
    """A CRI runtime that can be killed and started again on the same state."""

    def __init__(self, name: str, command: list[str], socket_path: Path, log: Path) -> None:
        self.name, self.command, self.socket, self.log_path = name, command, socket_path, log
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """For ``--runtime-endpoint``."""
        return f"unix://{self.socket}"

    async def start(self) -> None:
        """Start the runtime and wait until it responds."""
        self.process = _spawn(self.command, self.log_path)
        runtime, process = Runtime(self.endpoint), self.process

        async def version() -> bool:
            if process.poll() is not None:
                raise RuntimeError(f"{self.name} exited: {self.log_path.read_text()[-2000:]}")
            await runtime.version()
            return True

        try:
            await until_async(version, f"{self.name} to start", retry_on=RuntimeCallError)
        finally:
            await runtime.aclose()

    def kill(self, number: int = signal.SIGKILL) -> None:
        """Send a signal and wait for the runtime to exit."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(number)
            self.process.wait(60)


CONTAINERD = """
version = 2
root = "{work}/root"
state = "{work}/state"
disabled_plugins = ["io.containerd.internal.v1.restart"]
[grpc]
  address = "{work}/cri.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{image}"
  restrict_oom_score_adj = true
  disable_apparmor = true
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "{work}/cni"
"""


def _containerd(work: Path, pod_cidr: str) -> RuntimeProcess:
    (work / "cni").mkdir()
    ipam = {"type": "host-local", "subnet": pod_cidr, "dataDir": str(work / "ipam")}
    network = {"cniVersion": "0.4.0", "name": "knarr-test", "plugins": [{"type": "ptp", "ipam": ipam}]}
    (work / "cni" / "10-test.conflist").write_text(json.dumps(network))
    (work / "config.toml").write_text(CONTAINERD.format(work=work, image=IMAGE))
    return RuntimeProcess(
        "containerd", ["containerd", "--config", str(work / "config.toml")], work / "cri.sock", work / "runtime.log"
    )


def _cri_runtime(work: Path, pod_cidr: str) -> RuntimeProcess:
    bridge = f"kt{os.getpid() % 100000}"
    command = [
        sys.executable, "-m", "knarr.cri_runtime", "--root", str(work / "root"), "--state", str(work / "state"),
        "--listen", f"unix://{work}/cri.sock", "--bridge", bridge, "--pod-cidr", pod_cidr,
        "--cdi-spec-dirs", str(work / "cdi"),
    ]  # fmt: skip
    return RuntimeProcess("cri_runtime", command, work / "cri.sock", work / "runtime.log")


async def _load(runtime: RuntimeProcess, image: Path) -> None:
    if runtime.name == "containerd":
        command = ["ctr", "-a", str(runtime.socket), "-n", "k8s.io", "images", "import", str(image)]
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return
    from knarr.protos.knarr import images_pb2, images_pb2_grpc
    from knarr.rpc.serving import open_channel

    async with open_channel(runtime.endpoint) as channel:
        await images_pb2_grpc.ImagesStub(channel).Load(iter([images_pb2.Chunk(data=image.read_bytes())]))


async def _sweep(runtime: RuntimeProcess) -> None:
    """Remove every pod, so that the test leaves nothing on the host."""
    client = Runtime(runtime.endpoint)
    try:
        sandboxes = await client.call("ListPodSandbox", cri.ListPodSandboxRequest())
        for item in sandboxes.items:
            await client.call("StopPodSandbox", cri.StopPodSandboxRequest(pod_sandbox_id=item.id))
            await client.call("RemovePodSandbox", cri.RemovePodSandboxRequest(pod_sandbox_id=item.id))
    finally:
        await client.aclose()
    # The last kubelet may have been stopped before it cleaned up; the next one keeps its pods elsewhere.
    cgroups.remove(CGROUP_ROOT, cgroups.hierarchies())


@pytest.fixture(scope="module")
def work() -> Iterator[Path]:
    """The directory of a module's node."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    directory = Path(tempfile.mkdtemp(prefix="kt-", dir="/tmp"))  # short, because socket paths are limited in length
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest_asyncio.fixture(
    params=[
        pytest.param("containerd", marks=pytest.mark.needs("containerd", "ctr", "/usr/lib/cni/ptp")),
        "cri_runtime",
    ],
    scope="module",
    loop_scope="module",
)
async def runtime(request: pytest.FixtureRequest, image_tar: Path, work: Path) -> AsyncIterator[RuntimeProcess]:
    """A running runtime that has ``IMAGE``."""
    number = NetworkNumber()
    make = {"containerd": _containerd, "cri_runtime": _cri_runtime}[request.param]
    directory = work / request.param[:3]  # each also has its own control plane, whose data is stored there
    directory.mkdir()
    process = make(directory, f"10.251.{number.value}.0/24")
    await process.start()
    try:
        await _load(process, image_tar)
        yield process
    finally:
        if process.process is not None and process.process.poll() is not None:
            await process.start()  # a failed test left the runtime dead and its pods running
        await _sweep(process)
        process.kill(signal.SIGTERM)
        if process.name == "cri_runtime":
            _spawn([*process.command, "--teardown"], process.log_path).wait(60)
        shutil.rmtree(directory, ignore_errors=True)  # the disk may be small, and the next runtime uses it too
        number.close()


# -- the control plane -------------------------------------------------------------------------------------------


def _args(module: Any, *words: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    module.add_arguments(parser)
    return parser.parse_args(words)


class Service:
    """A ``serve`` coroutine in a task that can be stopped and started."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self.make = make
        self.task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start it."""
        self.task = asyncio.create_task(self.make())

    async def stop(self) -> None:
        """Stop the task and check that it exits cleanly."""
        task, self.task = self.task, None  # first, so that a failure is raised only once
        if task is not None:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


class Plane:
    """A control plane and one node."""

    def __init__(
        self, client: Client, services: dict[str, Service], runtime: RuntimeProcess, kubelet_flags: list[str]
    ) -> None:
        self.client, self.services, self.runtime = client, services, runtime
        self._kubelet_flags = kubelet_flags

    async def restart_kubelet(self, *flags: str) -> None:
        """Restart the kubelet with different housekeeping flags."""
        await self.services["kubelet"].stop()
        self._kubelet_flags[:] = flags
        self.services["kubelet"].start()

    async def restore(self) -> None:
        """Start what a test has left stopped or crashed, and remove its static pods. Raises the error of a crash."""
        if self.runtime.process is not None and self.runtime.process.poll() is not None:
            await self.runtime.start()
        for flag in self._kubelet_flags:
            if flag.startswith("--pod-manifest-path="):  # a static pod cannot be deleted through the API
                for file in Path(flag.partition("=")[2]).glob("*.yaml"):
                    file.unlink()
        async with contextlib.AsyncExitStack() as restarts:
            for service in self.services.values():
                if service.task is None or service.task.done():
                    restarts.callback(service.start)
                    restarts.push_async_callback(service.stop)

    async def until(self, condition: Callable[[], Any], timeout_s: float = 60.0) -> Any:
        """``until_async`` that retries on NotFound, fails if a component crashes, and shows the pods on a timeout."""

        def check() -> Any:
            for service in self.services.values():
                if service.task is not None and service.task.done():
                    service.task.result()
            return condition()

        try:
            return await until_async(check, timeout_s=timeout_s, retry_on=errors.NotFound)
        except AssertionError as err:
            err.add_note(f"pods: {await self.describe()}")
            raise

    async def describe(self) -> str:
        """The state of the pods and events, for a failing test."""
        pods = await self.client.list(core.Pod)
        events = await self.client.list(core.Event)
        lines = [f"{e.involvedObject.name} {e.reason} {e.message}" for e in events.items]
        return "\n".join([*(str(pod.status) for pod in pods.items), *lines])[-6000:]

    async def pod(self, name: str) -> core.Pod:
        """A pod of namespace default."""
        return await self.client.get(core.Pod, name, namespace="default")

    async def empty(self) -> bool:
        """True when neither the API nor the runtime has a pod."""
        runtime = Runtime(self.runtime.endpoint)
        try:
            return not (await self.client.list(core.Pod, "default")).items and not await runtime.pods()
        finally:
            await runtime.aclose()

    async def running(self, name: str) -> core.Pod | None:
        """The pod, if it is Running and ready."""
        pod = await self.pod(name)
        ready = any(c.type == "Ready" and c.status == "True" for c in pod.status.conditions)
        return pod if pod.status.phase == "Running" and ready else None


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_plane(runtime: RuntimeProcess) -> AsyncIterator[Plane]:
    """Store, API server, scheduler, controllers and a kubelet on ``runtime``."""
    workdir = runtime.socket.parent
    data = tempfile.TemporaryDirectory(prefix="kt-", dir="/tmp")  # a test may fill the node's disk
    client_port, peer_port, api_port = free_port(), free_port(), free_port()
    store = _spawn(store_command(Path(data.name), client_port, peer_port), workdir / "store.log")
    server = f"127.0.0.1:{api_port}"
    where = ("--server", server)
    node = (
        "--node-name", NODE, "--runtime-endpoint", runtime.endpoint,
        "--root-dir", str(workdir / "kubelet"), "--cgroup-root", CGROUP_ROOT, "--listen", f"127.0.0.1:{free_port()}",
    )  # fmt: skip
    housekeeping = list(NO_HOUSEKEEPING)
    services = {
        "apiserver": Service(lambda: serve_options(Options((f"http://127.0.0.1:{client_port}",), listen=server))),
        "scheduler": Service(lambda: scheduler.serve(_args(scheduler, *where, "--listen", "127.0.0.1:0"))),
        "controllers": Service(lambda: controllers.serve(_args(controllers, *where, "--listen", "127.0.0.1:0"))),
        "kubelet": Service(lambda: kubelet.serve(_args(kubelet, *where, *node, *housekeeping))),
    }
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(data.cleanup)
        stack.callback(store.wait)
        stack.callback(store.terminate)
        for service in services.values():
            service.start()
            stack.push_async_callback(service.stop)
        client = await stack.enter_async_context(Client(server))
        plane = Plane(client, services, runtime, housekeeping)
        await plane.until(lambda: _up(client))
        yield plane


@pytest_asyncio.fixture(loop_scope="module")
async def plane(shared_plane: Plane) -> AsyncIterator[Plane]:
    """The control plane for one test. Even if the test fails, the next one finds all components and no pod."""
    yield shared_plane
    try:
        await shared_plane.restore()
    finally:
        await shared_plane.until(lambda: _up(shared_plane.client))
        for kind in (core.ReplicationController, core.Pod, core.Event):
            await shared_plane.client.delete_collection(kind, "default", grace_period_seconds=1)
        await shared_plane.until(shared_plane.empty)


async def _up(client: Client) -> bool:
    try:
        node = await client.get(core.Node, NODE)
    except errors.Unavailable:
        return False
    return any(c.type == "Ready" and c.status == "True" for c in node.status.conditions)


@pytest.fixture
def manifest() -> Callable[..., core.Pod]:
    """A factory for single-container pods: ``manifest("name", command, **spec fields as JSON)``."""
    from knarr.control.api.codec import from_json

    def make(name: str, command: list[str], container: dict[str, Any] | None = None, **spec: Any) -> core.Pod:
        main = {"name": "main", "image": IMAGE, "command": command, **(container or {})}
        metadata = {"name": name, "namespace": "default", "labels": {"app": name}}
        body = {"containers": [main], "terminationGracePeriodSeconds": 1, **spec}
        pod: core.Pod = from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": body})
        return pod

    return make
