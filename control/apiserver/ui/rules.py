"""Generate ``rules.js``, which gives the web UI the server's constants for detecting failing pods.

This module is pure (it does no I/O).
"""

import json

from knarr.control.api.pods import crash_loops
from knarr.control.api.pods.waiting import CRASHED, STARTING, start_failure
from knarr.protos.k8s import core_v1_pb2 as core

NAME = "rules.js"


def render_module() -> str:
    """Return the JavaScript source of ``rules.js``."""
    start_failures = {
        reason: {
            "withoutMessage": start_failure(core.ContainerStateWaiting(reason=reason)),
            "withMessage": start_failure(core.ContainerStateWaiting(reason=reason, message="any")),
        }
        for reason in STARTING
    }
    exports = {
        "START_FAILURES": start_failures,
        "CRASHED": CRASHED,
        "STABLE_S": crash_loops.STABLE_S,
        "BACKOFF_RESET_S": crash_loops.BACKOFF_RESET_S,
        "EARLY_CRASH_S": crash_loops.EARLY_CRASH_S,
        "SHUTDOWN_EXIT_CODES": crash_loops.SHUTDOWN_EXIT_CODES,
    }
    return "".join(f"export const {name} = {json.dumps(value)};\n" for name, value in exports.items())
