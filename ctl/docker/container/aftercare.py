"""Starts the container engine, so that it adopts containers created by a knarr version that had no engine.

The runtime runs this module as ``python -m knarr.ctl.container.aftercare ENDPOINT
STATE_DIR`` (see ``cri_runtime/pod/engine_activation.py``).
"""

import os
import sys
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.docker.activation import ensure_engine
from knarr.ctl.local.state.layout import Layout

if __name__ == "__main__":
    with suppress(BlockingIOError):
        os.read(0, 1 << 16)  # the runtime repeats calls that stay unread
    ensure_engine(Layout(Path(sys.argv[2])), sys.argv[1])
