"""CRI runtimes as processes, for the kubelet's tests: Debian's containerd and cri_runtime."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.protos.cri import runtime_pb2 as cri
from support.waiting import until_async

IMAGE = "localhost/knarr-kubelet-test:1"
CGROUP_ROOT = f"/knarr_test_{os.getpid()}"
CHUNK_BYTES = 1 << 20


def spawn(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a process that appends its output to ``log``."""
    with log.open("ab") as file:
        return subprocess.Popen(command, stdout=file, stderr=file, start_new_session=True)


class RuntimeProcess:
    """A CRI runtime that can be killed and started again on the same state."""

    def __init__(self, name: str, command: list[str], socket_path: Path, log: Path) -> None:
        self.name = name
        self.command = command
        self.socket = socket_path
        self.log_path = log
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """For ``--runtime-endpoint``."""
        return f"unix://{self.socket}"

    async def start(self) -> None:
        """Start the runtime and wait until it responds."""
        self.process = spawn(self.command, self.log_path)
        runtime = Runtime(self.endpoint)
        process = self.process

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


def containerd(work: Path, pod_cidr: str) -> RuntimeProcess:
    (work / "cni").mkdir()
    ipam = {"type": "host-local", "subnet": pod_cidr, "dataDir": str(work / "ipam")}
    network = {"cniVersion": "0.4.0", "name": "knarr-test", "plugins": [{"type": "ptp", "ipam": ipam}]}
    (work / "cni" / "10-test.conflist").write_text(json.dumps(network))
    (work / "config.toml").write_text(CONTAINERD.format(work=work, image=IMAGE))
    return RuntimeProcess(
        "containerd", ["containerd", "--config", str(work / "config.toml")], work / "cri.sock", work / "runtime.log"
    )


def cri_runtime(work: Path, pod_cidr: str, bridge_prefix: str = "kt") -> RuntimeProcess:
    bridge = f"{bridge_prefix}{os.getpid() % 100000}"
    command = [
        sys.executable, "-m", "knarr.cri_runtime", "--root", str(work / "root"), "--state", str(work / "state"),
        "--listen", f"unix://{work}/cri.sock", "--bridge", bridge, "--pod-cidr", pod_cidr,
        "--cdi-spec-dirs", str(work / "cdi"),
    ]  # fmt: skip
    return RuntimeProcess("cri_runtime", command, work / "cri.sock", work / "runtime.log")


async def load(runtime: RuntimeProcess, image: Path) -> None:
    if runtime.name == "containerd":
        command = ["ctr", "-a", str(runtime.socket), "-n", "k8s.io", "images", "import", str(image)]
        result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return
    from knarr.protos.knarr import images_pb2, images_pb2_grpc
    from knarr.rpc.serving import open_channel

    async with open_channel(runtime.endpoint) as channel:
        with image.open("rb") as archive:
            pieces = iter(lambda: archive.read(CHUNK_BYTES), b"")
            await images_pb2_grpc.ImagesStub(channel).Load(images_pb2.Chunk(data=data) for data in pieces)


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


@contextlib.asynccontextmanager
async def running(runtime: RuntimeProcess, images: Iterable[Path]) -> AsyncIterator[None]:
    """Run the runtime with these image archives loaded. Afterwards, remove its pods and its network."""
    await runtime.start()
    try:
        for image in images:
            await load(runtime, image)
        yield
    finally:
        if runtime.process is not None and runtime.process.poll() is not None:
            await runtime.start()  # a failed test left the runtime dead and its pods running
        await _sweep(runtime)
        runtime.kill(signal.SIGTERM)
        if runtime.name == "cri_runtime":
            spawn([*runtime.command, "--teardown"], runtime.log_path).wait(60)
