"""Three hundred pods on this host: list latency, memory per pod, and the time to start and stop one more."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

from bench.image import write_image
from bench.processes import folder, naming, need, need_root, network_namespace, pss_mib
from bench.report import MEDIAN, P99, Row, Section, median, quantile
from bench.section_pods import Runtime, start_ours

from knarr.protos.cri import runtime_pb2 as pb

NAME = "scale"
PODS = 300
PARALLEL = 4
LISTS = 200
CYCLES = 30


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("unshare", "nsenter", "ip")
    section = Section(
        NAME,
        f"{PODS} pods",
        facts=(
            f"knarr's container runtime starts {PODS} pods with one container each. A CRI client then lists them, and "
            "repeatedly starts and removes one additional pod. All times are measured by the client."
        ),
    )
    with folder() as path, network_namespace() as inside, ExitStack() as stack:
        image = path / "image.tar"
        write_image(image)
        runtime = start_ours(stack, path, inside, image)
        section.rows = _measure(runtime)
    return section


def _measure(runtime: Runtime) -> list[Row]:
    runtime.stop(runtime.start()[0])
    before = naming(runtime.directory).keys()
    empty = pss_mib(runtime.pid)
    start = time.perf_counter()
    with ThreadPoolExecutor(PARALLEL) as pool:
        pods = list(pool.map(lambda _: runtime.start(), range(PODS)))
    rate = PODS / (time.perf_counter() - start)
    rows = [_row(f"Pods started per second, {PARALLEL} at a time", "/s", rate, True)]
    added = naming(runtime.directory).keys() - before
    rows.append(_row("Memory that each pod adds", "MiB", sum(pss_mib(pid) for pid in added) / PODS))
    note = f"It used {empty:.3g} MiB before these pods started."
    rows.append(_row(f"Memory used by the runtime's daemon with {PODS} pods", "MiB", pss_mib(runtime.pid), note=note))
    for label, name, request in (
        ("Time to list all pods", "ListPodSandbox", pb.ListPodSandboxRequest()),
        ("Time to list all containers", "ListContainers", pb.ListContainersRequest()),
    ):
        rows += _times(label, [_took(lambda n=name, r=request: runtime.call(n, r)) for _ in range(LISTS)])
    rows += _one_more(runtime, pods[0][1])
    with ThreadPoolExecutor(PARALLEL) as pool:
        list(pool.map(runtime.stop, [sandbox for sandbox, _ in pods]))
    return rows


def _one_more(runtime: Runtime, container: str) -> list[Row]:
    starts = []
    stops = []
    execs = []
    for _ in range(CYCLES):
        begin = time.perf_counter()
        sandbox, _ = runtime.start()
        starts.append((time.perf_counter() - begin) * 1e3)
        stops.append(_took(lambda s=sandbox: runtime.stop(s)))
        execs.append(_took(lambda: runtime.exec_true(container)))
    named = (
        ("Time to start one more pod", starts),
        ("Time to stop and remove that pod", stops),
        ("Time to run `true` in a running container", execs),
    )
    return [row for name, times in named for row in _times(name, times)]


def _took(work: Callable[[], Any]) -> float:
    start = time.perf_counter()
    work()
    return (time.perf_counter() - start) * 1e3


def _times(name: str, times: list[float]) -> list[Row]:
    return [_row(f"{name} ({MEDIAN})", "ms", median(times)), _row(f"{name} ({P99})", "ms", quantile(times, 0.99))]


def _row(measure: str, unit: str, value: float, higher: bool = False, note: str = "") -> Row:
    return Row(measure, unit, [value], [], "", higher, note)
