"""Serves the runtime of tests/sim in a thread, so that the contract tests can check it."""

import asyncio
import shutil
import threading
from contextlib import suppress
from pathlib import Path

from support.waiting import until

SHARED = (
    "test_version_has_all_four_fields",
    "test_status_has_both_conditions_true",
    "test_cgroup_driver_is_cgroupfs",
    "test_a_sandbox_runs_stops_and_is_removed",
    "test_stop_and_remove_are_idempotent",
    "test_stopping_a_missing_pod_succeeds",
    "test_the_same_metadata_twice_is_refused",
    "test_filters_combine",
    "test_an_unknown_runtime_handler_is_refused",
    "test_events_report_the_pod_lifecycle",
    "test_a_call_cancelled_at_any_time_leaks_nothing",
    "test_stop_and_remove_in_every_state",
    "test_stopping_a_missing_container_succeeds",
    "test_a_missing_executable",
    "test_a_missing_image_a_missing_sandbox_a_taken_name",
    "test_a_rejected_container_leaks_nothing",
    "test_unique_id_prefixes_are_accepted_as_ids",
    "test_exec_sync_needs_a_running_container",
)
"""The tests that also run on the simulated runtime. They need neither a container's output nor its kernel objects."""


def runtime_class(base_class: type, image: str) -> type:
    """Subclass the fixture class ``Runtime``. It keeps the name "knarr", so tests expect the same error codes."""
    from sim.runtime.daemon import SimulatedRuntime

    class Simulated(base_class):
        def __init__(self, base: Path) -> None:
            self.base = base
            self.tag = "simulated"
            self.pod_cidr = f"{self.network}0.0/24"
            self.model = SimulatedRuntime(base, delay=lambda: 0.001, pod_cidr=self.pod_cidr, images=[image])
            self.listen = self.model.endpoint
            self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))

        async def _serve(self) -> None:
            self.loop = asyncio.get_running_loop()
            self._serving = asyncio.current_task()
            with suppress(asyncio.CancelledError):
                await self.model.serve()

        def start(self) -> None:
            self._thread.start()
            until(lambda: self.model.is_serving, "the simulated runtime")
            self.connect()

        def traces(self) -> dict[str, list[str]]:
            return {
                "processes": list(self.model.kernel.processes),
                "addresses": list(self.model.network.addresses),
                "ports": list(self.model.network.ports),
                "names": list(self.model.state.names),
                "containers": [path.name for path in (self.base / "root" / "containers").iterdir()],
            }

        def close(self) -> None:
            self.channel.close()
            self.loop.call_soon_threadsafe(self._serving.cancel)
            self._thread.join()
            shutil.rmtree(self.base)

    return Simulated
