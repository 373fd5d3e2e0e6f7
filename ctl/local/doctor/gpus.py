"""Checks of the host's GPUs. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, Level, ok, warning


def devices(facts: Facts) -> Iterator[Finding]:
    """List the GPUs, and report what containers lack to use them."""
    host = facts.gpus
    for gpu in host.gpus:
        yield Finding(Level.OK, f"GPU {gpu.index}: {gpu.product} ({gpu.cdi_name})", is_prominent=True)
    for problem in host.problems:
        yield warning(problem.cause, problem.remedy)
    if not host.gpus and not host.problems:
        yield ok("no driver for an NVIDIA or AMD GPU was found; containers need one only to use a GPU")
