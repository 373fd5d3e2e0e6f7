"""Chooses where an application runs: a Compose project on the engine, and everything else on pods."""

from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.run_on import refuse_pods

PODS = "pods"
ENGINE = "engine"


def choose_place(is_compose: bool, run_on: str = "", deletes: bool = False) -> str:
    """Return where an application runs. Raises CtlError if ``run_on``, the value of ``--run-on``, contradicts that."""
    if is_compose and run_on == PODS:
        refuse_pods(deletes)
    if not is_compose and run_on == ENGINE:
        fail("--run-on engine needs a Compose project: manifests and charts run on pods")
    return ENGINE if is_compose else PODS
