"""The pytest plugin, which provides these fixtures (see docs/test/pytest.md):

- ``knarr`` is a fresh ``Namespace`` for each test, in the session's cluster.
- ``knarr_env`` is like ``knarr``, and also sets the environment variables for client libraries.
- ``knarr_session`` is the session's ``TemporaryCluster``, which all pytest-xdist workers share.
- ``knarr_cluster`` is a separate ``Cluster`` for each process, whose components and machines a test may stop.

With ``--knarr-docker``, it also gives the whole run Docker's API (see docs/test/docker.md).

pytest loads this module in every run, so the test kit is imported only when a fixture or that option is used.
"""

import atexit
import os
import re
import signal
import sys
import threading
import time
from contextlib import ExitStack
from importlib.machinery import ModuleSpec, PathFinder
from traceback import walk_stack
from typing import TYPE_CHECKING

import pytest

import knarr as api
lazy from knarr.ctl.testkit.cluster import OVERRIDING_VARIABLES
lazy from knarr.ctl.testkit.docker_run import DockerRun
lazy from knarr.ctl.testkit.environment import client_environment, hide_other_daemon
lazy from knarr.ctl.testkit.keeper import Keeper
lazy from knarr.ctl.testkit.programs import EXIT_SIGNAL
lazy from knarr.ctl.testkit.remedies import export_command

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence
    from types import FrameType
    from typing import Any


__all__ = [
    "knarr",
    "knarr_cluster",
    "knarr_env",
    "knarr_session",
    "pytest_addhooks",
    "pytest_addoption",
    "pytest_configure",
    "pytest_configure_node",
    "pytest_load_initial_conftests",
    "pytest_runtest_call",
    "pytest_runtest_makereport",
    "pytest_runtest_protocol",
    "pytest_terminal_summary",
    "pytest_unconfigure",
]


def __dir__() -> list[str]:
    """Hide the lazy imports from pytest, which would load them all while it looks for fixtures."""
    return __all__


_SESSION = pytest.StashKey["api.TemporaryCluster"]()
_SHARED = pytest.StashKey[dict[str, "Any"]]()
"""The stash key under which the pytest-xdist controller stores the identity of its workers' shared cluster."""
_OWN: pytest.StashKey[tuple[api.Cluster, Keeper]] = pytest.StashKey()
"""The stash key for the ``knarr_cluster`` fixture's cluster, so that ``--knarr-keep-failed`` can keep it.

It is not set for clusters with machines, which are never kept.
"""
_DOCKER = pytest.StashKey["DockerRun"]()
_STARTED_NS = pytest.StashKey[int]()
"""The stash key for the time at which a test's setup began."""
_DOCKER_CLIENTS = ("testcontainers", "docker", "aiodocker", "python_on_whales")
_NO_DAEMON = re.compile(
    r"Error while fetching server API version|Cannot connect to the Docker daemon|failed to connect to the docker API"
    r"|The binary 'docker' could not be found|docker(-compose)?: (command )?not found"
    r"|No such file or directory: 'docker(-compose)?'"
)
"""Matches the errors of docker-py, Docker's client, python-on-whales, shells and subprocess if there is no Docker."""
_DOCKER_HINT = "knarr: no Docker daemon answered. To run these tests without Docker, add --knarr-docker."


class _PlainImports:
    """An import hook that exempts knarr's modules from pytest's assertion rewriting.

    pytest would otherwise recompile every module in the plugin's distribution. That takes seconds in a new environment,
    and happens on every run if the environment is read-only.
    """

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path) if name.startswith("knarr.") else None


sys.meta_path.insert(0, _PlainImports())  # before pytest's hook, and before a conftest.py imports anything


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin that starts the engine for ``--knarr-docker``."""
    pluginmanager.register(_EarlyDocker())


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register knarr's command-line options and ini settings."""
    parser.addini("knarr_nodes", "number of nodes in knarr's clusters (default 1)", default="")
    parser.addini("knarr_node_specs", "their sizes, labels and taints, as for 'ctl up --node-spec'", type="linelist")
    parser.addini("knarr_machines", "number of machines in the knarr_cluster fixture", default="0")
    parser.addini("knarr_containers", "whether pods of the knarr fixture run containers", type="bool", default=True)
    parser.addini("knarr_snapshot", "the snapshot that the cluster of the knarr fixture is a copy of", default="")
    parser.addini("knarr_kubernetes", "the default of --knarr-kubernetes", default="")
    parser.addini("knarr_docker", "the default of --knarr-docker", type="bool", default=False)
    option = parser.getgroup("knarr").addoption
    option("--knarr-docker", action="store_true", help="give this run its own Docker engine; needs no root or Docker")
    option(
        "--knarr-no-containers", action="store_true", help="simulate the pods of the knarr fixture; needs no privileges"
    )
    option("--knarr-snapshot", metavar="DIR", help="start the cluster of the knarr fixture from this snapshot")
    option(
        "--knarr-kubernetes",
        metavar="VERSION|DIR",
        help="run Kubernetes' own control plane, as 'ctl up --kubernetes' does; empty for knarr's",
    )
    option("--knarr-keep-failed", action="store_true", help="keep the cluster and the namespace of a failed test")


class _ClientImports:
    """An import hook that starts the test run's Docker engine as soon as a Docker client library is imported.

    That usually happens while pytest collects the tests.
    """

    def __init__(self, run: DockerRun) -> None:
        self._run = run

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> None:
        if name in _DOCKER_CLIENTS:
            self._run.prepare()


class _EarlyDocker:
    """Provides Docker's API before any conftest.py is loaded, but after plugins such as pytest-env have run."""

    def pytest_load_initial_conftests(self, early_config: pytest.Config) -> None:
        _provide_docker(early_config, early_config.known_args_namespace.knarr_docker)


def _provide_docker(config: pytest.Config, has_flag: bool) -> None:
    """Point this process and its children to the run's Docker engine, if the user has asked for one."""
    if _DOCKER in config.stash or not (has_flag or config.getini("knarr_docker")):
        return
    stack = ExitStack()
    ends_process = _ends_process()
    # Clean up at exit, after the test suite's own atexit functions, because they may still use the engine.
    if ends_process:
        owner = os.getpid()
        atexit.register(lambda: stack.close() if os.getpid() == owner else None)  # and not in a forked child
    else:
        config.add_cleanup(stack.close)
    try:
        run = DockerRun.inherited()
        if run is None:
            run = DockerRun.start()
            stack.callback(_close_docker, run.release if ends_process else run.close)
            stack.enter_context(client_environment(run.env | hide_other_daemon(run.directory, stack)))
    except api.CtlError as err:
        raise pytest.UsageError(f"--knarr-docker: {err}") from None
    config.stash[_DOCKER] = run
    sys.meta_path.insert(0, hook := _ClientImports(run))
    stack.callback(sys.meta_path.remove, hook)


def _ends_process() -> bool:
    """Return whether this run is the ``pytest`` command, and not a call of ``pytest.main`` in another program."""
    is_command = any(frame.f_code.co_name.endswith("console_main") for frame, _ in walk_stack(None))
    return is_command and "PYTEST_CURRENT_TEST" not in os.environ


def _close_docker(close: Callable[[], None]) -> None:
    try:
        close()
    except api.CtlError as err:
        print(f"knarr: {err}", file=sys.stderr)


@pytest.hookimpl(hookwrapper=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, Any]:
    """Suggest ``--knarr-docker`` if a conftest.py finds no daemon, because pytest then exits without a summary."""
    outcome = yield
    cause = outcome.excinfo[1].__cause__ if outcome.excinfo else None
    if cause and _DOCKER not in early_config.stash and _NO_DAEMON.search(str(cause)):
        cause.add_note(_DOCKER_HINT)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Exempt ``PortabilityWarning`` from ``filterwarnings = error``, unless a filter mentions it explicitly."""
    _provide_docker(config, config.getoption("knarr_docker"))  # if a conftest.py has loaded this plugin
    filters = config.getini("filterwarnings")
    if "error" in filters and not any("PortabilityWarning" in entry for entry in filters):
        config.addinivalue_line("filterwarnings", "default::knarr.PortabilityWarning")


@pytest.fixture(scope="session")
def knarr_cluster(request: pytest.FixtureRequest) -> Iterator[api.Cluster]:
    """A running ``knarr.Cluster`` with the Kubernetes HTTP API, separate from the ``knarr`` fixture's cluster."""
    config = request.config
    nodes = int(config.getini("knarr_nodes") or 1)
    machines = int(config.getini("knarr_machines"))
    cluster = api.Cluster(
        nodes=nodes,
        rest=True,
        machines=machines,
        node_specs=config.getini("knarr_node_specs"),
        kubernetes=_configured_kubernetes(config),
    )
    keeper = Keeper.temporary()
    try:
        keeper.adopt(cluster.state_dir, machines)
        cluster.__enter__()
        if not machines:
            config.stash[_OWN] = cluster, keeper
        yield cluster
        if not keeper.is_kept:
            cluster.close()  # only this process can release the port offset
    finally:
        if not keeper.is_kept:
            keeper.remove()


@pytest.fixture(scope="session")
def knarr_session(request: pytest.FixtureRequest) -> Iterator[api.TemporaryCluster]:
    """The ``knarr.TemporaryCluster`` behind the ``knarr`` fixture. Use it in module- or session-scoped fixtures."""
    config = request.config
    try:
        cluster = _configured_cluster(config)
        if shared := getattr(config, "workerinput", {}).get("knarr"):
            cluster.share(**shared)
        else:
            request.addfinalizer(cluster.close)
        cluster.start()
    except api.CtlError as err:
        raise pytest.fail.Exception(str(err), pytrace=False) from None
    config.stash[_SESSION] = cluster
    yield cluster
    del config.stash[_SESSION]


def _configured_kubernetes(config: pytest.Config) -> str:
    """Return the configured Kubernetes version or binary directory. A path in the ini file is relative to rootdir."""
    value = config.getoption("knarr_kubernetes")
    base = config.invocation_params.dir
    if value is None:
        value = config.getini("knarr_kubernetes")
        base = config.rootpath
    return str(base / value if value and (base / str(value) / "kube-apiserver").exists() else value)


def _configured_cluster(config: pytest.Config) -> api.TemporaryCluster:
    snapshot = None
    if flag := config.getoption("knarr_snapshot"):
        snapshot = config.invocation_params.dir / flag
    elif setting := config.getini("knarr_snapshot"):
        snapshot = config.rootpath / setting
    is_hollow = config.getoption("knarr_no_containers") or not config.getini("knarr_containers")
    cluster = api.TemporaryCluster(
        int(config.getini("knarr_nodes") or 1),
        not is_hollow,
        node_specs=config.getini("knarr_node_specs"),
        snapshot=snapshot,
        kubernetes=_configured_kubernetes(config),
    )
    cluster.project_dir = config.rootpath
    return cluster


@pytest.fixture
def knarr(knarr_session: api.TemporaryCluster, request: pytest.FixtureRequest) -> Iterator[api.Namespace]:
    """A fresh ``knarr.Namespace`` in the session's cluster, with methods such as ``build``, ``apply`` and ``url``."""
    with knarr_session.namespace(request.node.name) as namespace:
        yield namespace


@pytest.fixture
def knarr_env(knarr: api.Namespace, pytestconfig: pytest.Config) -> Iterator[api.Namespace]:
    """Like the ``knarr`` fixture, but also sets KUBECONFIG and DOCKER_HOST for client libraries and subprocesses."""
    variables = knarr.env
    if _DOCKER in pytestconfig.stash and not variables["DOCKER_HOST"]:  # the cluster has no containers
        variables["DOCKER_HOST"] = pytestconfig.stash[_DOCKER].host
    with client_environment(variables):
        yield knarr


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> None:
    """Record when a test begins, so that its report can leave out the containers of earlier tests."""
    item.stash[_STARTED_NS] = time.time_ns()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any]:
    """Fail a test as soon as a program from ``knarr.start`` exits, or if a requested fault was never injected."""
    cluster = _session_of(item)
    if cluster is None:
        yield
        return

    def check(is_finished: bool) -> None:
        try:
            for namespace in cluster.namespaces:
                namespace._programs.check_exits()
                # A namespace that several tests share may get its faults in a later test.
                if is_finished and namespace is getattr(item, "funcargs", {}).get("knarr"):
                    namespace._programs.check_faults()
        except api.CtlError as err:
            raise pytest.fail.Exception(str(err), pytrace=False) from None

    def interrupt(_: int, frame: FrameType | None) -> None:
        # An exception in pytest's own code, before or after the test, could skip the cleanup of other plugins.
        if any(caller.f_code is item.runtest.__code__ for caller, _ in walk_stack(frame)):
            check(is_finished=False)

    is_main_thread = threading.current_thread() is threading.main_thread()
    can_interrupt = is_main_thread and signal.getsignal(EXIT_SIGNAL) == signal.SIG_DFL
    if can_interrupt:
        signal.signal(EXIT_SIGNAL, interrupt)
    outcome = yield
    if can_interrupt:
        signal.signal(EXIT_SIGNAL, signal.SIG_DFL)
    if outcome.excinfo is None:
        try:
            check(is_finished=True)
        except pytest.fail.Exception as failure:
            outcome.force_exception(failure)


def _session_of(item: pytest.Item) -> api.TemporaryCluster | None:
    """Return the session's cluster, if it is running and the test uses it."""
    return item.config.stash.get(_SESSION, None) if "knarr_session" in getattr(item, "fixturenames", ()) else None


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the state of the test's namespaces to the report of a failure, and keep its clusters if that is requested."""
    report = (yield).get_result()
    cluster = _session_of(item)
    if cluster and not report.passed:
        for namespace in cluster.namespaces:
            namespace._programs.has_verdict = True
    if not report.failed:
        return
    fixtures = getattr(item, "fixturenames", ())
    stash = item.config.stash
    if cluster and report.when != "teardown":
        for namespace in cluster.namespaces:
            _add_section(report, f"knarr: namespace {namespace.namespace}", namespace.diagnose())
    if _DOCKER in stash and (logs := stash[_DOCKER].exited_containers(item.stash.get(_STARTED_NS, 0))):
        _add_section(report, "knarr: containers that have exited", logs)
    if item.config.getoption("knarr_keep_failed"):
        report.knarr_kept = [cluster.keep()] if cluster else []  # pytest-xdist sends attributes to its controller
        if "knarr_cluster" in fixtures and _OWN in stash:
            report.knarr_kept.append(_keep_own_cluster(*stash[_OWN]))


def _add_section(report: Any, title: str, text: str) -> None:
    if hasattr(report.longrepr, "addsection"):  # unlike report.sections, this is also in JUnit reports
        report.longrepr.addsection(title, text)
    else:
        report.sections.append((title, text))


def _keep_own_cluster(cluster: api.Cluster, keeper: Keeper) -> str:
    """Keep the cluster of the ``knarr_cluster`` fixture, and return the commands that reach it and remove it."""
    variables: dict[str, str | None] = dict.fromkeys(OVERRIDING_VARIABLES)
    variables["KUBECONFIG"] = str(cluster.kubeconfig)
    return f"{export_command(variables, os.environ)}\n{keeper.keep()}"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print how to reach and remove the clusters that were kept, and why Docker's API was not available."""
    failures = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
    if run := terminalreporter.config.stash.get(_DOCKER, None):
        for warning in run.warnings():
            terminalreporter.line(f"knarr: {warning}", yellow=True)
    elif any(map(_lacks_docker, failures)):
        terminalreporter.line(_DOCKER_HINT, yellow=True)
    for report in failures:
        for hint in getattr(report, "knarr_kept", ()):
            terminalreporter.section(f"knarr: kept the cluster of {report.nodeid}", "-")
            terminalreporter.line(hint)


def _lacks_docker(report: pytest.TestReport | pytest.CollectReport) -> bool:
    """Return whether a failure's error, or the output of a program that the test ran, says that Docker is missing."""
    crash = getattr(report.longrepr, "reprcrash", None)  # the traceback may quote these messages in source code
    return bool(_NO_DAEMON.search(f"{crash.message if crash else report.longrepr}\n{report.capstderr}"))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Let the workers of pytest-xdist on this host share a cluster. The first one that needs it starts it."""
    if node.gateway.spec.popen:
        shared = {"key": os.urandom(6).hex(), "owner": os.getpid()}
        node.workerinput["knarr"] = node.config.stash.setdefault(_SHARED, shared)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove the cluster that the pytest-xdist workers shared, if they started one."""
    if _SHARED in config.stash:
        cluster = api.TemporaryCluster()
        cluster.share(**config.stash[_SHARED])
        cluster.close()
