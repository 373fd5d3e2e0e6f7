"""The command line: kubectl's commands, and commands for the local cluster, the node runtime, images and the store."""

import gc
import sys

if sys.version_info < (3, 15):  # noqa: UP036 - the package metadata does not stop every old interpreter
    sys.exit(
        "error: knarr needs Python 3.15 or newer, this is %d.%d (%s)" % (*sys.version_info[:2], sys.executable)  # noqa: UP031
    )

if sys.platform == "win32":
    from knarr.installation.windows import NEEDS_LINUX

    sys.exit(NEEDS_LINUX)

# Collect garbage rarely. With the default threshold, collections took 10% of the startup time and freed nothing.
gc.set_threshold(100_000)
