"""Builds with RUN in real containers, on a node without network. Needs root."""

import io
import os
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from knarr.cri_runtime.build.execute import Builder, BuildRequest
from knarr.cri_runtime.build.pod_runner import PodRunner
from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.images.host.pack import from_host
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.network.types import Attachment, PodIdentity, PortMapping
from knarr.cri_runtime.pod.records import Records
from knarr.cri_runtime.pod.shim_client import Zygote
from knarr.cri_runtime.pod.state import RuntimeState

PROGRAMS = ("sh", "rm", "mv", "mkdir", "ln", "touch", "chmod", "chown", "id", "cat", "ls", "sleep", "grep", "tr")
Build = Callable[..., Awaitable[Image]]


class NoNetwork:
    """Pods with a loopback device only."""

    attached: set[str]

    def __init__(self) -> None:
        self.attached = set()

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Record the attachment."""
        assert netns.exists()
        self.attached.add(sandbox_id)
        return Attachment(["10.0.0.1"], "eth0", "02:00:00:00:00:01")

    async def make_private(self, sandbox_id: str) -> None:
        """Check that the pod is attached."""
        assert sandbox_id in self.attached

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Remove the attachment."""
        self.attached.discard(sandbox_id)


@pytest.fixture
def base() -> Iterator[Path]:
    """A directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="knarr-") as path:
        yield Path(path)


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def base_images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An image store with the image ``base``. Only to be copied."""
    root = tmp_path_factory.mktemp("images")
    await from_host(ImageStore(root), PROGRAMS, "base", search=os.environ["PATH"])
    return root


@pytest.fixture
async def world(base: Path, base_images: Path) -> AsyncIterator[RuntimeState]:
    """A node without network, and the check that builds leave nothing on it."""
    shutil.copytree(base_images, base / "root/images", symlinks=True)
    zygote = Zygote()
    zygote.start()
    records = Records(base / "root")
    store = ImageStore(base / "root/images")
    network = NoNetwork()
    world = RuntimeState(base / "root", base / "state", records, detect(), store, network, zygote)  # type: ignore[arg-type]
    try:
        yield world
        assert network.attached == set()
        assert not [p for directory in ("root/containers", "state/pods") for p in (base / directory).glob("*")]
        assert str(base) not in Path("/proc/self/mounts").read_text()
        runner = PodRunner(world)
        assert not world.cgroups.children(runner.cgroup)
        assert not any(runner.cgroup in path for path, _, _ in os.walk("/sys/fs/cgroup"))
    finally:
        zygote.close()
        records.close()


@pytest.fixture
async def build(world: RuntimeState, base: Path) -> Build:
    """``await build(text, {path: content}, lines, **request)`` on a base image with a shell and some programs."""

    async def fetch(reference: str, platform: Any, auth: Any, report: Any) -> Image:
        raise AssertionError(reference)

    store: Any = world.images
    builder = Builder(store, fetch)
    builder.runner = PodRunner(world)

    async def run(
        text: str, files: dict[str, str | bytes] | None = None, lines: list[str] | None = None, **fields: Any
    ) -> Image:
        with tarfile.open(base / "context.tar", "w") as tar:
            for name, content in (files or {}).items():
                info = tarfile.TarInfo(name.rstrip("/"))
                data = content if isinstance(content, bytes) else content.encode()
                info.type, info.mode = (tarfile.DIRTYPE, 0o755) if name.endswith("/") else (tarfile.REGTYPE, 0o644)
                info.size = len(data)
                info.mtime = 1_700_000_000
                tar.addfile(info, io.BytesIO(data))

        def report(step: str, status: str, line: str, /, **more: object) -> None:
            if lines is not None and status in ("output", "cached"):
                lines.append(line or status)

        return await builder.build(BuildRequest(text.encode(), base / "context.tar", **fields), report)

    return run
