"""Fixtures: an in-process control plane, and a kubelet on a real CRI runtime, in temporary directories.

The same tests run on Debian's containerd and on cri_runtime, so they test CRI behavior and not one runtime.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from support.abilities import require_root
from support.kubelet_images import write_image
from support.kubelet_runtimes import CGROUP_ROOT, IMAGE, RuntimeProcess, containerd, cri_runtime, running, spawn
from support.reservations import NetworkNumber, free_port
from support.stores import store_command
from support.waiting import until_async

import knarr.control.controllers.main as controllers
import knarr.control.kubelet.main as kubelet
import knarr.control.scheduler.main as scheduler
from knarr.control.apiserver.main import Options, serve_options
from knarr.control.client import Client, errors
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.runtime import Runtime
from knarr.ctl.local.state.pki import ensure_key
from knarr.linux import procfs
from knarr.linux.unmounting import unmount
from knarr.protos.k8s import core_v1_pb2 as core

PROGRAMS = ("sh", "sleep", "cat", "ls", "ln", "env", "id", "touch", "rm", "kill")
NODE = "test-node"
NO_HOUSEKEEPING = ("--eviction-hard=", "--image-gc-high-threshold=100")
"""Prevents a full disk on the host from evicting the pods of a test."""


@pytest.fixture(scope="session")
def image_tar(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A docker archive of ``IMAGE``: a shell and a few programs."""
    programs = {name: path for name in PROGRAMS if (path := shutil.which(name))}
    if not programs.keys() >= {"sh", "sleep", "cat"}:
        pytest.skip("no sh, sleep and cat on this machine to make an image of")
    archive = tmp_path_factory.mktemp("image") / "image.tar"
    config = {"Entrypoint": ["/bin/sleep", "infinity"], "Env": ["PATH=/bin"]}
    write_image(archive, IMAGE, programs, {"etc/passwd": b"root:x:0:0:root:/:/bin/sh\n"}, config)
    return archive


@pytest.fixture(scope="module")
def work() -> Iterator[Path]:
    """The directory of a module's node."""
    require_root()
    directory = Path(tempfile.mkdtemp(prefix="kt-", dir="/tmp"))  # short, because socket paths are limited in length
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest_asyncio.fixture(
    params=[
        pytest.param(
            "containerd", marks=[pytest.mark.long, pytest.mark.needs("containerd", "ctr", "/usr/lib/cni/ptp")]
        ),
        "cri_runtime",
    ],
    scope="module",
    loop_scope="module",
)
async def runtime(request: pytest.FixtureRequest, image_tar: Path, work: Path) -> AsyncIterator[RuntimeProcess]:
    """A running runtime that has ``IMAGE``."""
    number = NetworkNumber()
    make = {"containerd": containerd, "cri_runtime": cri_runtime}[request.param]
    directory = work / request.param[:3]  # each also has its own control plane, whose data is stored there
    directory.mkdir()
    process = make(directory, f"10.251.{number.value}.0/24")
    try:
        async with running(process, [image_tar]):
            yield process
    finally:
        # The last kubelet may have been stopped before it cleaned up; the next one keeps its pods elsewhere.
        cgroups.remove(CGROUP_ROOT, cgroups.hierarchies())
        for mount in reversed(procfs.mounts()):
            if Path(mount.target).is_relative_to(directory / "kubelet"):
                unmount(Path(mount.target))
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
        self.client = client
        self.services = services
        self.runtime = runtime
        self._kubelet_flags = kubelet_flags
        self.server = ""
        """The URL of the API server."""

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


@pytest.fixture(scope="module")
def has_tokens() -> bool:
    """Whether pods get a service account's token. A module may override it."""
    return False


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_plane(runtime: RuntimeProcess, has_tokens: bool) -> AsyncIterator[Plane]:
    """Store, API server, scheduler, controllers and a kubelet on ``runtime``."""
    workdir = runtime.socket.parent
    data = tempfile.TemporaryDirectory(prefix="kt-", dir="/tmp")  # a test may fill the node's disk
    client_port = free_port()
    peer_port = free_port()
    api_port = free_port()
    store = spawn(store_command(Path(data.name), client_port, peer_port), workdir / "store.log")
    server = f"127.0.0.1:{api_port}"
    rest = f"127.0.0.1:{free_port()}"
    options = Options((f"http://127.0.0.1:{client_port}",), listen=server, rest_listen=rest)
    where = ("--server", server)
    controller_flags = ["--listen", "127.0.0.1:0"]
    if has_tokens:
        ensure_key(workdir / "signing.key")
        options = dataclasses.replace(options, signing_key=workdir / "signing.key")
        (workdir / "ca.crt").write_text("No client verifies this server.\n")
        controller_flags.append(f"--root-ca-file={workdir}/ca.crt")
    node = (
        "--node-name", NODE, "--runtime-endpoint", runtime.endpoint,
        "--root-dir", str(workdir / "kubelet"), "--cgroup-root", CGROUP_ROOT, "--listen", f"127.0.0.1:{free_port()}",
    )  # fmt: skip
    housekeeping = list(NO_HOUSEKEEPING)
    services = {
        "apiserver": Service(lambda: serve_options(options)),
        "scheduler": Service(lambda: scheduler.serve(_args(scheduler, *where, "--listen", "127.0.0.1:0"))),
        "controllers": Service(lambda: controllers.serve(_args(controllers, *where, *controller_flags))),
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
        plane.server = f"http://{rest}"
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
