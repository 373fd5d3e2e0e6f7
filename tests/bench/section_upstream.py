"""Start time and memory of a cluster with knarr's control plane, beside one of ``ctl up --kubernetes``."""

import shutil
import time
from pathlib import Path

from bench.cluster import cluster
from bench.processes import naming, need, need_root, pss_mib
from bench.report import Row, Section
from bench.section_memory import SETTLE_S
from bench.section_startup import deploy_app

from ctl.local.upstream.binaries import PROGRAMS, check_directory

NAME = "upstream"


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("busybox", *PROGRAMS)
    directory, version = check_directory(Path(str(shutil.which(PROGRAMS[0]))).parent)
    facts = (
        "Both sides are `ctl up` on an empty state directory, with knarr's store and one of its nodes, and the app of "
        "the section Startup. The peer adds `--kubernetes DIRECTORY`. Memory is that of the whole cluster, "
        f"{SETTLE_S:g} s after the app responds. One more round comes first, to fill the page cache."
    )
    samples = [(_measure(), _measure(f"--kubernetes={directory}")) for _ in range(rounds + 1)][1:]
    measures = (("until `ctl up` returns", "s"), ("until the app responds", "s"), ("whole cluster, PSS", "MiB"))
    peer = f"`--kubernetes {version}`"
    rows = [
        Row(measure, unit, [ours[index] for ours, _ in samples], [theirs[index] for _, theirs in samples], peer, False)
        for index, (measure, unit) in enumerate(measures)
    ]
    return Section(NAME, "With Kubernetes' control plane", rows, facts=facts)


def _measure(*flags: str) -> tuple[float, float, float]:
    start = time.monotonic()
    with cluster(*flags) as running:
        up_s = time.monotonic() - start
        deploy_app(running)
        app_s = time.monotonic() - start
        time.sleep(SETTLE_S)
        return up_s, app_s, sum(map(pss_mib, naming(running.state)))
