"""Fixtures: a runtime's image services on a private socket, a registry, and third-party tools."""

import asyncio
import io
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
from support import preloaded
from support.reservations import free_port

from knarr.cri_runtime.registry.serve import running as running_registry
from knarr.cri_runtime.service.images import IMAGE_SERVICES, ImageSubsystem, add_image_services, open_images
from knarr.protos.cri.runtime_pb2_grpc import ImageServiceStub
from knarr.protos.knarr.images_pb2_grpc import ImagesStub
from knarr.rpc.serving import new_server, open_channel, running


@dataclass
class Done:
    """The result of a finished program."""

    code: int
    out: str
    err: str
    raw: bytes = b""
    """The bytes of ``out``."""


async def run(*command: str | Path) -> Done:
    """Run a program to completion."""
    process = await asyncio.create_subprocess_exec(
        *map(str, command),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await process.communicate()
    return Done(process.returncode or 0, out.decode("utf-8", "replace"), err.decode(), out)


@dataclass
class Runtime:
    """The image services of a runtime."""

    subsystem: ImageSubsystem
    endpoint: str
    channel: grpc.aio.Channel

    @property
    def cri(self) -> ImageServiceStub:
        """CRI's image service."""
        return ImageServiceStub(self.channel)

    @property
    def images(self) -> ImagesStub:
        """Our image service."""
        return ImagesStub(self.channel)

    async def ctl(self, *words: str | Path, stdin: bytes = b"", cwd: Path | None = None) -> Done:
        """``ctl image`` on this runtime."""
        command = ["ctl", "-r", self.endpoint, "image", *map(str, words)]
        result = await asyncio.to_thread(preloaded.run, command, stdin, cwd=cwd, text=False)
        return Done(result.returncode, result.stdout.decode("utf-8", "replace"), result.stderr.decode(), result.stdout)


@pytest.fixture
def short_dir() -> Iterator[Path]:
    """A directory whose path is short enough to hold a socket."""
    with tempfile.TemporaryDirectory(prefix="knarr-") as path:
        yield Path(path)


@pytest.fixture
async def runtime(short_dir: Path, tmp_path: Path) -> AsyncIterator[Runtime]:
    """See Runtime."""
    endpoint = f"unix://{short_dir}/cri.sock"
    server = new_server()
    async with open_images(tmp_path / "images") as subsystem:
        add_image_services(server, subsystem)
        async with running(server, [endpoint], services=IMAGE_SERVICES), open_channel(endpoint) as channel:
            yield Runtime(subsystem, endpoint, channel)


@pytest.fixture
async def registry(tmp_path: Path) -> AsyncIterator[str]:
    """A registry's address."""
    async with running_registry(tmp_path / "registry", "127.0.0.1:0") as address:
        yield address


@pytest.fixture
def tool() -> Callable[..., Awaitable[Done]]:
    """``await tool("skopeo", ...)``; skips when it is not installed, fails when it fails."""

    async def call(program: str, *words: str | Path) -> Done:
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")
        result = await run(program, *words)
        assert result.code == 0, result.err
        return result

    return call


@pytest.fixture
def build(runtime: Runtime, tmp_path: Path) -> Callable[..., Awaitable[str]]:
    """``await build(tag, dockerfile, {path: content})`` builds over the socket; returns the id."""
    from knarr.protos.knarr import images_pb2 as pb

    async def call(tag: str, dockerfile: str, files: dict[str, bytes] | None = None) -> str:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as tar:
            for name, data in (files or {}).items():
                info = tarfile.TarInfo(name)
                info.size = len(data)
                tar.addfile(info, io.BytesIO(data))

        async def requests() -> AsyncIterator[pb.BuildRequest]:
            yield pb.BuildRequest(start=pb.BuildStart(dockerfile=dockerfile.encode(), tags=[tag]))
            yield pb.BuildRequest(context=buffer.getvalue())

        messages = [message async for message in runtime.images.Build(requests())]
        return str(messages[-1].result)

    return call


_STOCK = """version: 0.1
storage: {{filesystem: {{rootdirectory: {root}}}, delete: {{enabled: true}}}}
http: {{addr: "{address}"}}
"""


@pytest.fixture
async def stock(tmp_path: Path) -> AsyncIterator[str]:
    """The address of a stock registry."""
    async with _stock(tmp_path) as address:
        yield address


@pytest.fixture
async def guarded(tmp_path: Path) -> AsyncIterator[str]:
    """The address of a stock registry whose only user is ``me``, with the password ``pass:word``."""
    (tmp_path / "users").write_text("me:$2y$05$abcdefghijklmnopqrstuuDIEddBSuRWBBEY6g5zv60IAP5bSSfki\n")
    auth = f"auth: {{htpasswd: {{realm: stock, path: {tmp_path}/users}}}}\n"
    async with _stock(tmp_path, auth) as address:
        yield address


@asynccontextmanager
async def _stock(tmp_path: Path, more: str = "") -> AsyncIterator[str]:
    program = shutil.which("docker-registry")
    if program is None:
        pytest.skip("docker-registry is not installed")
    address = f"127.0.0.1:{free_port()}"
    config = tmp_path / "stock.yml"
    config.write_text(_STOCK.format(root=tmp_path / "stock", address=address) + more)
    process = await asyncio.create_subprocess_exec(
        program, "serve", config, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    assert process.stderr is not None
    while b"listening on" not in (line := await process.stderr.readline()):
        assert line, "the stock registry did not start"
    drain = asyncio.create_task(process.stderr.read())
    try:
        yield address
    finally:
        process.terminate()
        await process.wait()
        await drain
