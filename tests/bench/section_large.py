"""The load of ``section_kubernetes`` on a large cluster. It takes minutes, so it runs once."""

from bench import kube
from bench.processes import need, need_root
from bench.report import Section
from bench.section_kubernetes import compare

NAME = "large"
NODES, PODS = 1000, 10_000


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need(*kube.PROGRAMS)
    facts = (
        "This benchmark uses the same load and settings as [Control plane](#control-plane). It runs only one "
        "round, so a ratio near 1 does not show which program is faster."
    )
    return Section(NAME, "Large cluster", compare(NODES, PODS, 1), facts=facts)
