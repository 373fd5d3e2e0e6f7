"""What ``ctl up --kubernetes`` adds to the start time and the memory of a cluster."""

import shutil
import time
from pathlib import Path

from bench.cluster import cluster
from bench.processes import naming, need, need_root, pss_mib
from bench.report import Row, Section, spread
from bench.section_memory import SETTLE_S
from bench.section_startup import deploy_app

from knarr.ctl.local.upstream.binaries import PROGRAMS, check_directory

NAME = "upstream"
MEASURES = (
    ("Extra time with `--kubernetes` until `ctl up` returns", "s"),
    ("Extra time with `--kubernetes` until a deployed web server responds", "s"),
    ("Extra memory used with `--kubernetes`", "MiB"),
)


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("busybox", *PROGRAMS)
    directory, version = check_directory(Path(str(shutil.which(PROGRAMS[0]))).parent)
    facts = (
        f"This benchmark measures the extra cost of running Kubernetes {version} with `ctl up --kubernetes`, "
        "instead of knarr's own control plane. The two clusters are started in turn, as described under "
        f"[Startup](#startup). Memory is measured {SETTLE_S:g} s after the application responds. An "
        "unmeasured first round fills the page cache."
    )
    samples = [(_measure(), _measure(f"--kubernetes={directory}")) for _ in range(rounds + 1)][1:]
    rows = []
    for index, (measure, unit) in enumerate(MEASURES):
        added = [upstream[index] - own[index] for own, upstream in samples]
        rows.append(Row(measure, unit, added, [], "", False, spread(added, unit)))
    return Section(NAME, "With Kubernetes' control plane", rows, facts=facts)


def _measure(*flags: str) -> tuple[float, float, float]:
    start = time.monotonic()
    with cluster(*flags) as running:
        up_s = time.monotonic() - start
        deploy_app(running)
        app_s = time.monotonic() - start
        time.sleep(SETTLE_S)
        return up_s, app_s, sum(map(pss_mib, naming(running.state)))
