"""Other programs that unpack an image, so that the builder is not the judge of its own layers.

They differ in what they forgive. dockerd's overlay2 unpacks each layer alone, and gives a directory that the layer does
not list to root. containerd looks such a directory up in the layers below.
"""

import json
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import docker

from support import dockerd
from support.waiting import TIMEOUT_FACTOR, until

REGISTRY_PORT = 5055


class Readers:
    """dockerd on overlay2 and containerd, in the namespaces of ``host_pid``."""

    def __init__(self, host_pid: int, api: docker.APIClient, directory: Path) -> None:
        self._host_pid = host_pid
        self._api = api
        self._directory = directory
        self._ctr = ["ctr", f"--address={directory}/socket", "images"]
        self._lock = threading.Lock()
        (directory / "empty").mkdir()

    @contextmanager
    def mounted(self, image: str, archive: Path | None = None) -> Iterator[dict[str, Path]]:
        """Let each program load ``image`` from ``archive``, or else pull it. Yields the root directory of each."""
        with self._lock, ExitStack() as stack:
            roots = {}
            for name, mount in (("dockerd", self._mount_with_dockerd), ("containerd", self._mount_with_containerd)):
                # ctr names its snapshot after the target, and would reuse that of an earlier image.
                target = Path(tempfile.mkdtemp(dir=self._directory))
                mount(image, archive, target)
                stack.callback(self._run, "umount", target)
                roots[name] = Path(f"/proc/{self._host_pid}/root{target}")
            yield roots

    def _mount_with_dockerd(self, image: str, archive: Path | None, target: Path) -> None:
        if archive is None:
            messages = self._api.pull(image, stream=True, decode=True)
        else:
            messages = self._api.load_image(self._in_docker_format(image, archive))
        errors = [message for message in messages if "error" in message]
        assert not errors, errors
        # Mounting dockerd's directories is much cheaper than a container, and works for an image without programs.
        layers = self._api.inspect_image(image)["GraphDriver"]["Data"]
        lower = layers.get("LowerDir", self._directory / "empty")
        self._run("busybox", "mount", "-t", "overlay", "-o", f"lowerdir={layers['UpperDir']}:{lower}", "image", target)

    def _in_docker_format(self, image: str, archive: Path) -> bytes:
        """Return the archive's content. An OCI archive is converted, because dockerd on overlay2 cannot load it."""
        with tarfile.open(archive) as tar:
            if "manifest.json" in tar.getnames():
                return archive.read_bytes()
        converted = self._directory / "converted.tar"
        converted.unlink(missing_ok=True)
        self._run("skopeo", "copy", f"oci-archive:{archive}", f"docker-archive:{converted}:{image}")
        return converted.read_bytes()

    def _mount_with_containerd(self, image: str, archive: Path | None, target: Path) -> None:
        self._run(*self._ctr, *(("import", archive) if archive else ("pull", "--plain-http", image)))
        self._run(*self._ctr, "mount", image, target)

    def _run(self, *command: str | Path) -> None:
        result = subprocess.run([*dockerd.enter(self._host_pid), *command], capture_output=True, text=True)
        assert result.returncode == 0, f"{command}: {result.stderr}"


@contextmanager
def running_readers(pushed: Path) -> Iterator[Readers]:
    """Start the readers. ``pushed`` is the storage of the registry from which they pull."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kr", dir="/tmp")))
        host_pid = stack.enter_context(dockerd.private_host())
        host = stack.enter_context(dockerd.running(host_pid, "--storage-driver=overlay2"))
        api = stack.enter_context(docker.APIClient(host, version="1.44", timeout=90 * TIMEOUT_FACTOR))
        config = directory / "config.toml"
        config.write_text(
            'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]'
        )
        flags = [f"--root={directory}/root", f"--state={directory}/state", f"--address={directory}/socket"]
        command = [*dockerd.enter(host_pid), "containerd", f"--config={config}", "--log-level=error", *flags]
        stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        stack.enter_context(registry(host_pid, pushed))
        until((directory / "socket").exists, "containerd")
        yield Readers(host_pid, api, directory)


@contextmanager
def registry(host_pid: int, pushed: Path) -> Iterator[None]:
    """Run a registry. Each network namespace needs its own, and they share their images through ``pushed``."""
    settings = {
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(pushed)}},
        "http": {"addr": f"127.0.0.1:{REGISTRY_PORT}"},
    }
    config = pushed / f"{host_pid}.json"
    config.write_text(json.dumps(settings))
    with serving(host_pid, REGISTRY_PORT, "docker-registry", "serve", config):
        yield


@contextmanager
def serving(host_pid: int, port: int, *command: str | Path) -> Iterator[None]:
    """Run a server in the namespaces of ``host_pid``, and wait until it listens on ``port``."""
    with subprocess.Popen([*dockerd.enter(host_pid), *command], stderr=subprocess.DEVNULL) as server:
        try:
            until(lambda: f":{port:04X} " in Path(f"/proc/{host_pid}/net/tcp").read_text(), f"{command[0]} to listen")
            yield
        finally:
            server.terminate()
