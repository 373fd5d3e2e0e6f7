"""Opens a running container's root filesystem, so that paths can be resolved inside it."""

import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held

_DIRECTORY = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


@asynccontextmanager
async def root_of_running(runtime: Runtime, cri_id: str) -> AsyncIterator[int | None]:
    """Yield a file descriptor for a running container's root directory. Raises CallFailed.

    Yield None if the directory cannot be opened through /proc/PID/root.
    """
    with ExitStack() as stack:
        root = None
        pid = (await runtime.status(cri_id))[1].pid if isolation().shows_running_root else 0
        if pid:
            try:
                root = stack.enter_context(Held(os.open(f"/proc/{pid}/root", _DIRECTORY)))
            except FileNotFoundError, ProcessLookupError:
                pid = 0
        is_same = pid and (await runtime.status(cri_id))[1].pid == pid  # so the pid was not reused
        yield root if is_same else None
