"""``ctl image push`` of an image that the registry already has, against ``skopeo copy``: mostly startup time."""

import io
import random
import subprocess
import tarfile
import time
from contextlib import ExitStack
from pathlib import Path

from bench.layers import write_layout
from bench.processes import PYTHON, folder, need, need_root, network_namespace, process, version, wait_until
from bench.report import MEDIAN, Row, Section, Skip, by_round

NAME = "push"
LAYERS = (1, 10)
LAYER_BYTES = 100_000
RUNS_PER_ROUND = 20
OURS, THEIRS = "127.0.0.1:5000", "127.0.0.1:5001"  # inside the network namespace

STOCK = """version: 0.1
storage: {{filesystem: {{rootdirectory: {root}}}}}
http: {{addr: {address}}}
"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("skopeo", "docker-registry", "unshare", "nsenter", "ip")
    section = Section(
        NAME,
        "Push with nothing new",
        facts=(
            f"Images with {LAYERS[0]} and {LAYERS[1]} layers of {LAYER_BYTES // 1000} kB each are pushed to "
            "a local registry that already has them. `ctl image push` reads from the node's image store, "
            f"and `skopeo copy` reads from an OCI layout. The commands take turns, {RUNS_PER_ROUND} times in "
            "each round."
        ),
    )
    name_of_peer = f"skopeo {version('skopeo', '--version')}"
    with folder() as path, network_namespace() as inside, ExitStack() as stack:
        ctl = _runtime(stack, path, inside)
        (path / "stock.yml").write_text(STOCK.format(root=path / "stock", address=THEIRS))
        ours = [PYTHON, "-m", "knarr.cri_runtime.registry", "--root", f"{path}/ours", "--listen", OURS]
        theirs = ["docker-registry", "serve", f"{path}/stock.yml"]
        registries = {
            "knarr's registry": _registry(stack, path, inside, ours, OURS),
            "Debian's docker-registry": _registry(stack, path, inside, theirs, THEIRS),
        }
        for layers in LAYERS:
            layout = path / f"layers-{layers}"
            write_layout(layout, [_layer(f"{layers} {number}") for number in range(layers)], ["/bin/true"])
            for name, address in registries.items():
                image = f"{address}/bench/{layers}:latest"
                skopeo = [*inside, "skopeo", "copy", "--dest-tls-verify=false"]
                skopeo += [f"oci:{layout}:latest", f"docker://{image}"]
                _once(skopeo)
                _once([*ctl, "pull", "-q", image])
                took, peer = _alternate([*ctl, "push", "-q", image], skopeo, rounds * RUNS_PER_ROUND)
                label = f"Time to push an unchanged image with {layers} layer{'s' * (layers > 1)} to {name}"
                medians = by_round(took, rounds), by_round(peer, rounds)
                section.rows.append(Row(f"{label} ({MEDIAN})", "ms", *medians, name_of_peer, False))
    return section


def _alternate(ours: list[str], theirs: list[str], runs: int) -> tuple[list[float], list[float]]:
    """Return the duration in ms of each run of both commands, excluding the first run of each."""
    took = [(_once(ours), _once(theirs)) for _ in range(runs + 1)][1:]
    return [duration for duration, _ in took], [duration for _, duration in took]


def _once(command: list[str]) -> float:
    start = time.perf_counter()
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    took = (time.perf_counter() - start) * 1e3
    if result.returncode:
        raise Skip(f"{' '.join(command)} failed: {result.stderr.strip()[-300:]}")
    return took


def _layer(content: str) -> bytes:
    """A layer of one file."""
    buffer = io.BytesIO()
    file = tarfile.TarInfo("file")
    file.size = LAYER_BYTES
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(file, io.BytesIO(random.Random(content).randbytes(LAYER_BYTES)))
    return buffer.getvalue()


def _runtime(stack: ExitStack, path: Path, inside: list[str]) -> list[str]:
    """Start a runtime, and return the prefix for image commands, which enters the namespace just like the peer's."""
    command = [*inside, PYTHON, "-m", "knarr.cri_runtime", "--root", f"{path}/root", "--state", f"{path}/state"]
    command += ["--listen", f"unix://{path}/sock", "--bridge", "bench1", "--pod-cidr", "10.198.0.0/24"]
    stack.callback(subprocess.run, [*command, "--teardown"], capture_output=True)
    child = stack.enter_context(process(command, path / "log"))
    ctl = [*inside, PYTHON, "-m", "knarr.ctl", "-r", f"unix://{path}/sock", "image"]
    wait_until(
        lambda: not subprocess.run([*ctl, "ls"], capture_output=True).returncode, "cri_runtime", child, path / "log"
    )
    return ctl


def _registry(stack: ExitStack, path: Path, inside: list[str], command: list[str], address: str) -> str:
    """Start a registry; returns ``address``, where it listens."""
    log = path / f"{address}.log"
    child = stack.enter_context(process([*inside, *command], log))
    check = [*inside, "skopeo", "list-tags", "--tls-verify=false", f"docker://{address}/bench/none"]
    wait_until(
        lambda: "connection refused" not in subprocess.run(check, capture_output=True, text=True).stderr,
        "the registry",
        child,
        log,
    )
    return address
