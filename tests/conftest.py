"""The setup for all tests, however they are started."""

import functools
import gc
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package: lets tests import ``support`` or ``chaos``

from support import abilities, cpu_report, event_loops, isolation, parts, programs, scheduling, stopping

from knarr.installation.imports import make_own_eager
from knarr.linux.directories import remove_tree

TESTS = Path(__file__).parent
LONG_TIMEOUT_S = 900
"""The time limit of a long test that sets none. The release check runs four at once, possibly on a slow host."""

make_own_eager()  # or a lazy import could first be used while a test has patched its value, and keep that for good
isolation.enter()
event_loops.install()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell's background job; the programs that tests interrupt
    signal.signal(signal.SIGINT, signal.default_int_handler)  # would inherit that


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=("quick", "rest"), help="only the tests of make test, or of make test-rest")
    parser.addoption("--cpu-report", type=Path, metavar="FILE", help="append the CPU time of each test to this file")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """A part does not even import a file in which it cannot have a test, since each worker would."""
    part = config.getoption("part")
    if part and collection_path.match("test_*.py") and not _may_have(part, collection_path):
        return True
    return None


@functools.cache
def _may_have(part: str, file: Path) -> bool:
    return parts.may_have(part, file.relative_to(TESTS), file.read_text())


def pytest_configure(config: pytest.Config) -> None:
    config.option.loadscopereorder = False  # xdist would start with the groups that have most tests, not the longest
    config.pluginmanager.register(stopping.GracefulStop())
    if file := config.getoption("cpu_report"):
        config.pluginmanager.register(cpu_report.CpuReport(file.absolute()))


@pytest.hookimpl(trylast=True)  # after the fixtures and the workers have ended
def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """Remove the temporary files of a run that has passed. pytest would keep three runs, of over 700 MB each."""
    config = session.config
    if exitstatus == pytest.ExitCode.OK and config.option.basetemp is None:  # xdist sets this option for its workers
        remove_tree(config._tmp_path_factory.getbasetemp())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if part := config.getoption("part"):
        items[:] = [item for item in items if _part_of(item) == part]
    if config.getoption("timeout", None) is None:  # a marker would override the flag
        for item in items:
            if item.get_closest_marker("long") and not item.get_closest_marker("timeout"):
                item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
    if hasattr(config, "workerinput"):
        _schedule(items)


def _part_of(item: pytest.Item) -> str:
    part = parts.part_of(item.path.relative_to(TESTS), {marker.name for marker in item.iter_markers()})
    if not _may_have(part, item.path):
        raise pytest.UsageError(f"no target would run {item.nodeid}: put its marker in its own file")
    return part


def _schedule(items: list[pytest.Item]) -> None:
    """Start long tests first, and give those with a common fixture to one worker, or each worker would set it up."""
    ranks = {path: scheduling.rank(path.relative_to(TESTS)) for path in {item.path for item in items}}
    items.sort(key=lambda item: ranks[item.path])
    for item in items:
        if item.get_closest_marker("xdist_group") is None and (group := _fixture_group(item)):
            item.add_marker(pytest.mark.xdist_group(group))


def _fixture_group(item: pytest.Item) -> str:
    """A name for the instances of module-scoped fixtures that a test uses; empty if it uses none."""
    definitions = item._fixtureinfo.name2fixturedefs
    shared = [name for name, overrides in definitions.items() if overrides[-1].scope == "module"]
    if not shared:
        return ""
    indices = item.callspec.indices if hasattr(item, "callspec") else {}
    variants = [f"{name}{indices[name]}" for name in sorted(shared) if name in indices]
    return "-".join([*item.path.relative_to(TESTS).with_suffix("").parts, *variants])


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("root"):
        abilities.require_root(**marker.kwargs)
    for marker in item.iter_markers("needs"):
        programs.require(*marker.args)


@pytest.fixture(autouse=True)
def _collect_unclosed_resources(request: pytest.FixtureRequest) -> Iterator[None]:
    """Let an unclosed resource fail the test that opened it, and not the one during which it happens to be collected.

    A collection is too slow to follow every test, so it follows those that leave a new descriptor open.
    """
    before = _open_descriptors()
    yield
    if request.node.funcargs:  # after an interrupt, pytest has already set it to None
        request.node.funcargs.clear()  # the values of the fixtures, which pytest would release only after its report
    if _open_descriptors() - before:
        gc.collect()
        gc.freeze()  # or each collection would scan all that earlier tests have cached, for a minute in total


@pytest.fixture(autouse=True)
def _stop_watchdog() -> Iterator[None]:
    """Stop the periodic CPU timer that a controller starts for the rest of its process's life.

    Its signals would reach the handler of a later test that uses the same timer. That test would also cancel the
    timer, and so leave the controllers of all following tests without their limit.
    """
    yield
    if module := sys.modules.get("knarr.control.client.watchdog"):
        module._watchdog.stop()


def _open_descriptors() -> set[str]:
    """What each descriptor refers to, since its number may be reused."""
    targets = set()
    for number in os.listdir("/proc/self/fd"):  # noqa: PTH208 - pathlib is too slow for every test
        with suppress(FileNotFoundError):
            targets.add(number + os.readlink(f"/proc/self/fd/{number}"))  # noqa: PTH115
    return targets


def pytest_collection() -> None:
    gc.disable()  # nearly everything that the collection creates stays


def pytest_collection_finish() -> None:
    """Keep the garbage collector from repeatedly scanning thousands of collected tests and their modules."""
    gc.collect()
    gc.freeze()
    gc.enable()


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Configure Hypothesis only if a module uses it. Importing it takes half a second, or a minute in a guest.

    Every run tests the same examples, unless ``--hypothesis-seed`` is set.
    """
    if isinstance(collector, pytest.Module) and b"hypothesis" in collector.path.read_bytes():
        from hypothesis import HealthCheck, settings
        from hypothesis.internal.conjecture import providers

        is_fixed = collector.config.getoption("hypothesis_seed", None) is None
        if is_fixed:  # otherwise examples include constants of the modules that earlier tests happened to import
            providers.is_local_module_file = lambda path: False
        # The time to generate or run an example depends on the host and its load.
        settings.register_profile(
            "knarr", derandomize=is_fixed, deadline=None, suppress_health_check=[HealthCheck.too_slow]
        )
        settings.load_profile("knarr")
