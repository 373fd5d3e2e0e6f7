"""The setup for all tests, however they are started."""

import gc
import signal
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))  # the tests are no package: lets them import ``claims`` or ``chaos``

import surroundings

surroundings.enter()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell's background job; the programs that tests interrupt
    signal.signal(signal.SIGINT, signal.default_int_handler)  # would inherit that


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning thousands of collected tests and their modules again and again."""
    gc.collect()
    gc.freeze()


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Set up Hypothesis before the first module that uses it. To import it takes half a second, in a guest a minute."""
    if isinstance(collector, pytest.Module) and b"hypothesis" in collector.path.read_bytes():
        from hypothesis import HealthCheck, settings

        # How long an example takes, or the making of one, tells of the machine and of who else uses it.
        settings.register_profile("knarr", deadline=None, suppress_health_check=[HealthCheck.too_slow])
        settings.load_profile("knarr")
