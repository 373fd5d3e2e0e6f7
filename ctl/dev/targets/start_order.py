"""The conditions of Compose's ``depends_on``. This module is pure (it does no I/O)."""

import re
from collections.abc import Collection

from knarr.containers.interception import DEBUGGER_PORTS
from knarr.ctl.projects.compose.model import Service

HEALTHY = "service_healthy"
COMPLETED = "service_completed_successfully"
GOALS = {HEALTHY: "to be healthy", COMPLETED: "to complete"}
_LOCALHOST = re.compile(r"localhost|127\.0\.0\.1|0\.0\.0\.0")


def is_program_healthy(service: Service, listening: Collection[int]) -> bool:
    """Return whether a host program started by ``--local`` counts as healthy.

    A server is healthy once it listens on a non-debugger port. Any other program is always healthy.
    """
    check = str(service.get("healthcheck", {}).get("test", ""))
    is_server = service.get("ports") or service.get("expose") or _LOCALHOST.search(check)
    return not is_server or not DEBUGGER_PORTS.issuperset(listening)
