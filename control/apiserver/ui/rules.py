"""Generates the web UI's module ``rules.js``, through which ``status.js`` gets the server's rules about pods. Pure."""

import json

from knarr.control.api.pods import crash_loops
from knarr.control.api.pods.waiting import STARTING, start_failure
from knarr.protos.k8s import core_v1_pb2 as core

NAME = "rules.js"


def render_module() -> str:
    """The text of the module. ``START_FAILURES`` has the results of ``start_failure`` that are not just the reason."""
    start_failures = {
        reason: {
            "withoutMessage": start_failure(core.ContainerStateWaiting(reason=reason)),
            "withMessage": start_failure(core.ContainerStateWaiting(reason=reason, message="any")),
        }
        for reason in STARTING
    }
    exports = {
        "START_FAILURES": start_failures,
        "STABLE_S": crash_loops.STABLE_S,
        "BACKOFF_RESET_S": crash_loops.BACKOFF_RESET_S,
        "EARLY_CRASH_S": crash_loops.EARLY_CRASH_S,
        "SHUTDOWN_EXIT_CODES": crash_loops.SHUTDOWN_EXIT_CODES,
    }
    return "".join(f"export const {name} = {json.dumps(value)};\n" for name, value in exports.items())
