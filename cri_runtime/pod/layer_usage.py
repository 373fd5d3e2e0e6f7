"""Measures how much containers have written to their layers, in threads, since a layer may have millions of files."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

from knarr.concurrency.unraised import log_unraised
from knarr.cri_runtime.pod.state import Container, RuntimeState
from knarr.linux.directories import disk_usage

TIMEOUT_S = 1.0
"""How many seconds to wait for a disk usage measurement before falling back to the previous result."""
MEASUREMENTS_MAX = 4
"""The number of threads that measure disk usage. A separate pool keeps slow scans from delaying other work."""


class LayerUsage:
    """Measures writable layers and stores the results in ``Container.layer``. Close it after use."""

    def __init__(self, runtime: RuntimeState) -> None:
        self._runtime = runtime
        self._threads = ThreadPoolExecutor(MEASUREMENTS_MAX, thread_name_prefix="disk-usage")

    async def measure(self, container: Container) -> None:
        """Measure a container's writable layer. After a short wait, the measurement continues in the background."""
        if container.pending_measurement is None:
            upper = self._runtime.container_home(container.record.id) / "upper"
            container.pending_measurement = asyncio.get_running_loop().run_in_executor(self._threads, disk_usage, upper)
            container.pending_measurement.add_done_callback(lambda measurement: _store_result(container, measurement))
        await asyncio.wait({container.pending_measurement}, timeout=TIMEOUT_S)

    def close(self) -> None:
        """Start no further measurements."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _store_result(container: Container, measurement: asyncio.Future[tuple[int, int]]) -> None:
    container.pending_measurement = None
    if measurement.cancelled():
        return
    if error := measurement.exception():
        log_unraised([error])
    else:
        container.layer = (time.time_ns(), *measurement.result())
