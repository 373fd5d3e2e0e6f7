"""Whether the engine's contract tests run their nodes without namespaces. ``test_without_namespaces.py`` sets this."""

import os

VARIABLE = "KNARR_TEST_ISOLATION"
USES_PTRACE = os.environ.get(VARIABLE) == "ptrace"
