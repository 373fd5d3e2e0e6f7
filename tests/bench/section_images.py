"""Images: pull and unpack, push with nothing new, and builds, against containerd, skopeo with umoci, and buildah."""

import contextlib
import os
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
from bench.layers import write_base, write_large
from bench.processes import PYTHON, folder, need, need_root, network_namespace, process, pss_mib, version, wait_until
from bench.report import Row, Section, Skip

from knarr.protos.cri import runtime_pb2 as pb
from knarr.protos.cri import runtime_pb2_grpc as rpc
from knarr.protos.knarr import images_pb2, images_pb2_grpc

NAME = "images"
LAYERS, IMAGE_BYTES = 10, 500_000_000
SAMPLE_S = 0.05
SETTLE_S = 6.0  # ext4 searches around inodes that were freed in the last five seconds
REGISTRY = "127.0.0.1:5000"  # inside the network namespace
PULLED = f"{REGISTRY}/bench/large:latest"
ONE_LAYER = f"{REGISTRY}/bench/flat:latest"
BUILT = f"{REGISTRY}/bench/built:latest"

Samples = dict[tuple[str, str], list[float]]

DOCKERFILE = f"""FROM {REGISTRY}/bench/base:latest
ENV STAGE=bench
WORKDIR /app
COPY a.txt /app/
COPY lib /app/lib
RUN echo one > /app/one
RUN cat /app/a.txt > /app/two
COPY b.txt /app/
EXPOSE 8080
USER 1000
CMD ["/bin/cat", "/app/one"]
"""

STOCK = """version: 0.1
storage: {{filesystem: {{rootdirectory: {root}}}, delete: {{enabled: true}}}}
http: {{addr: {address}}}
"""

CONTAINERD = """version = 2
root = "{dir}/root"
state = "{dir}/state"
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.internal.v1.opt"]
[grpc]
  address = "{dir}/sock"
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  stream_server_port = "0"
"""


@dataclass
class Party:
    """A program under test. Each function performs its operation once, always from the same state."""

    name: str
    pull: Callable[[str], None]
    forget: Callable[[], None]
    """Remove what was pulled; not measured."""
    push: Callable[[], None] | None = None
    build: Callable[[bool], None] | None = None
    """With the cache or without."""
    pid: int = 0
    """The daemon whose memory is measured, or 0 for none."""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("containerd", "ctr", "skopeo", "umoci", "unshare", "nsenter", "ip", "busybox")
    samples: Samples = {}
    with folder() as path, network_namespace() as inside, ExitStack() as stack:
        entries, packed = write_large(path / "large", LAYERS, IMAGE_BYTES)
        write_large(path / "flat", 1, IMAGE_BYTES)
        write_base(path / "base")
        registry = _start_registry(stack, path, inside)
        for name in ("large", "flat", "base"):
            _run([*inside, "skopeo", "copy", f"oci:{path}/{name}:latest", "--dest-tls-verify=false",
                  f"docker://{REGISTRY}/bench/{name}:latest"])  # fmt: skip
        context = _context(path / "context")
        parties = [_ours(stack, path, inside, context), _containerd(stack, path, inside), _tools(path, inside, context)]
        for _ in range(rounds):
            for party in parties:
                _round(samples, party)
    facts = (
        f"The test image has {LAYERS} gzip layers, and takes {IMAGE_BYTES / 1e6:.0f} MB unpacked or "
        f"{packed / 1e6:.0f} MB compressed. It contains {entries:,} files and directories, and is pulled "
        f"from {registry} over loopback, with a warm page cache. A second image has the same files in one "
        "layer. knarr and containerd receive the same CRI call, which returns once the image is unpacked. "
        "skopeo copies the image to an OCI layout, which umoci then unpacks. The build has ten steps after "
        "FROM, two of which are RUN steps. It copies 202 files, which take 0.3 MB in total. "
        "buildah runs with `--layers`, overlay storage and chroot "
        "isolation. Commands are timed from start to exit. knarr [syncs its data to "
        "disk](durability.md#the-price) before it responds, and the other programs use their default "
        "settings."
    )
    return Section(NAME, "Images", facts=facts, rows=_rows(samples))


def _round(samples: Samples, party: Party) -> None:
    _reset(party)
    with _timed(samples, "flat", party):
        party.pull(ONE_LAYER)
    _reset(party)
    with _peak(party.pid) as peak, _timed(samples, "pull", party):
        party.pull(PULLED)
    if party.pid:
        samples.setdefault(("memory", party.name), []).append(peak[0])
    if party.push:
        party.push()
        with _timed(samples, "push", party):
            party.push()
    if party.build:
        with _timed(samples, "cold", party):
            party.build(False)
        with _timed(samples, "cached", party):
            party.build(True)


def _reset(party: Party) -> None:
    party.forget()
    time.sleep(SETTLE_S)
    os.sync()  # or a pull that syncs would also write what the previous party has left in the page cache


@contextlib.contextmanager
def _timed(samples: Samples, what: str, party: Party) -> Iterator[None]:
    start = time.perf_counter()
    yield
    samples.setdefault((what, party.name), []).append(time.perf_counter() - start)


@contextlib.contextmanager
def _peak(pid: int) -> Iterator[list[float]]:
    """Measure the memory growth of a process tree during the block. Afterwards, the yielded list holds the peak PSS
    minus the initial PSS, in MiB."""
    peak = [0.0]
    if not pid:
        yield peak
        return
    before = _family_mib(pid)
    done = threading.Event()

    def sample() -> None:
        while not done.wait(SAMPLE_S):
            peak[0] = max(peak[0], _family_mib(pid) - before)

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield peak
    finally:
        done.set()
        sampler.join()


def _family_mib(pid: int) -> float:
    """Return the PSS of a process and its descendants, in MiB."""
    total = 0.0
    with contextlib.suppress(OSError):  # a process that has exited counts as zero
        total = pss_mib(pid)
        for task in Path(f"/proc/{pid}/task").iterdir():
            total += sum(_family_mib(int(child)) for child in (task / "children").read_text().split())
    return total


# --- the programs under test


def _ours(stack: ExitStack, path: Path, inside: list[str], context: Path) -> Party:
    base = path / "knarr"
    base.mkdir()
    command = [*inside, PYTHON, "-m", "knarr.cri_runtime", "--root", f"{base}/root", "--state", f"{base}/state"]
    command += ["--listen", f"unix://{base}/sock", "--bridge", "bench1", "--pod-cidr", "10.198.0.0/24"]
    stack.callback(subprocess.run, [*command, "--teardown"], capture_output=True)
    child = stack.enter_context(process(command, base / "log"))
    wait_until(lambda: _cri(base / "sock"), "cri_runtime", child, base / "log")
    ctl = [*inside, PYTHON, "-m", "knarr.ctl", "-r", f"unix://{base}/sock", "image"]  # nsenter too, like the peers
    pull, forget = _by_cri(base / "sock", "knarr")
    stub = images_pb2_grpc.ImagesStub(grpc.insecure_channel(f"unix:{base}/sock"))

    def build(cached: bool) -> None:
        if not cached:
            stub.Prune(images_pb2.PruneRequest())
        _run([*ctl, "build", "-q", "-t", BUILT, *([] if cached else ["--no-cache"]), str(context)])

    return Party("knarr", pull, forget, lambda: _run([*ctl, "push", "-q", PULLED]), build, child.pid)


def _containerd(stack: ExitStack, path: Path, inside: list[str]) -> Party:
    base = path / "containerd"
    base.mkdir()
    (base / "config.toml").write_text(CONTAINERD.format(dir=base))
    child = stack.enter_context(process([*inside, "containerd", "--config", f"{base}/config.toml"], base / "log"))
    wait_until(lambda: _cri(base / "sock"), "containerd", child, base / "log")
    pull, forget = _by_cri(base / "sock", "containerd")
    ctr = [*inside, "ctr", "--address", f"{base}/sock", "-n", "k8s.io", "images"]
    return Party("containerd", pull, forget, lambda: _run([*ctr, "push", "--plain-http", PULLED]), pid=child.pid)


def _tools(path: Path, inside: list[str], context: Path) -> Party:
    layout = path / "layout"
    bundle = path / "bundle"

    def pull(image: str) -> None:
        _run([*inside, "skopeo", "copy", "--src-tls-verify=false", f"docker://{image}", f"oci:{layout}:latest"])
        _run(["umoci", "unpack", "--image", f"{layout}:latest", str(bundle)])

    def forget() -> None:
        for directory in (layout, bundle):
            shutil.rmtree(directory, ignore_errors=True)

    target = ["--dest-tls-verify=false", f"docker://{PULLED}"]
    return Party(
        "skopeo+umoci",
        pull,
        forget,
        lambda: _run([*inside, "skopeo", "copy", f"oci:{layout}:latest", *target]),
        _buildah(path, inside, context) if shutil.which("buildah") else None,
    )


def _buildah(path: Path, inside: list[str], context: Path) -> Callable[[bool], None]:
    storage = ["--root", f"{path}/buildah/root", "--runroot", f"{path}/buildah/run", "--storage-driver", "overlay"]
    command = [*inside, "buildah", *storage, "bud", "-q", "--isolation", "chroot", "--tls-verify=false", "-t", BUILT]
    command += ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"]  # its defaults exceed some hosts' limits

    def build(cached: bool) -> None:
        _run([*command, *(["--layers"] if cached else ["--layers", "--no-cache"]), str(context)])

    return build


def _by_cri(socket: Path, name: str) -> tuple[Callable[[str], None], Callable[[], None]]:
    """Return functions that pull an image and remove both images through CRI."""
    channel = grpc.insecure_channel(f"unix:{socket}", options=[("grpc.default_authority", "localhost")])
    stub = rpc.ImageServiceStub(channel)

    def call(method: str, request: Any) -> None:
        try:
            getattr(stub, method)(request, timeout=300)
        except grpc.RpcError as err:
            raise Skip(f"{name}: {method}: {err.details()}") from err

    def forget() -> None:
        for image in (PULLED, ONE_LAYER):
            call("RemoveImage", pb.RemoveImageRequest(image=pb.ImageSpec(image=image)))

    return lambda image: call("PullImage", pb.PullImageRequest(image=pb.ImageSpec(image=image))), forget


def _cri(socket: Path) -> bool:
    channel = grpc.insecure_channel(f"unix:{socket}", options=[("grpc.default_authority", "localhost")])
    with channel:
        try:
            rpc.ImageServiceStub(channel).ListImages(pb.ListImagesRequest(), timeout=2)
        except grpc.RpcError:
            return False
    return True


def _start_registry(stack: ExitStack, path: Path, inside: list[str]) -> str:
    """Start Debian's registry if it is installed, since a third-party one is fairer; otherwise start knarr's."""
    stock = shutil.which("docker-registry")
    if stock:
        (path / "registry.yml").write_text(STOCK.format(root=path / "registry", address=REGISTRY))
        command = [stock, "serve", str(path / "registry.yml")]
    else:
        command = [PYTHON, "-m", "knarr.cri_runtime.registry", "--root", f"{path}/registry", "--listen", REGISTRY]
    child = stack.enter_context(process([*inside, *command], path / "registry.log"))
    check = [*inside, "skopeo", "list-tags", "--tls-verify=false", f"docker://{REGISTRY}/bench/none"]

    def up() -> bool:
        result = subprocess.run(check, capture_output=True, text=True, check=False)
        return "connection refused" not in result.stderr

    wait_until(up, "the registry", child, path / "registry.log")
    return "Debian's docker-registry" if stock else "`python -m knarr.cri_runtime.registry`"


def _context(path: Path) -> Path:
    (path / "lib").mkdir(parents=True)
    (path / "Dockerfile").write_text(DOCKERFILE)
    (path / "a.txt").write_text("a\n" * 1000)
    (path / "b.txt").write_text("b\n" * 1000)
    for number in range(200):
        (path / "lib" / f"{number}.py").write_text(f"x = {number}\n" * 200)
    return path


def _run(command: list[str]) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise Skip(f"{shlex.join(command)} failed: {result.stderr.strip()[-300:]}")


def _rows(samples: Samples) -> list[Row]:
    rows = []
    for what, noun in (
        ("pull", f"Time to pull and unpack an image with {LAYERS} layers"),
        ("flat", "Time to pull and unpack an image with one layer"),
        ("push", "Time to push an image that the registry already has"),
        ("cold", "Time to build an image in ten steps, none of them cached"),
        ("cached", "Time to build an image in ten steps, all of them cached"),
        ("memory", f"Peak extra memory used by the daemon to pull {LAYERS} layers"),
    ):
        for peer in [name for kind, name in samples if kind == what and name != "knarr"]:
            program = "buildah" if what in ("cold", "cached") else peer.removesuffix("+umoci")
            name = f"{program} {version(program, '--version')}"
            name += " and umoci" if program == "skopeo" and what != "push" else ""
            unit = "MiB" if what == "memory" else "s"
            rows.append(Row(noun, unit, samples[what, "knarr"], samples[what, peer], name, False))
    return rows
