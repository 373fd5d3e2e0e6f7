"""The pytest plugin; see docs/guides/testing.md.

| fixture | scope | value |
| --- | --- | --- |
| ``knarr`` | function | a ``Namespace``: a fresh namespace in the session's cluster |
| ``knarr_env`` | function | the same, with the environment variables of client libraries set |
| ``knarr_session`` | session | that ``TemporaryCluster``, which all workers of pytest-xdist share |
| ``knarr_cluster`` | session | a separate ``Cluster`` for each process, whose components and machines a test may stop |

pytest loads this module in every run, so it imports the rest of knarr only when a fixture is used.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator
    from typing import Any

    from ctl.lab.cluster import Cluster
    from ctl.testkit.cluster import TemporaryCluster
    from ctl.testkit.namespace import Namespace

_SESSION = pytest.StashKey["TemporaryCluster"]()
_SHARED = pytest.StashKey[dict[str, "Any"]]()
"""In the controller of pytest-xdist: what identifies the cluster of its workers."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the settings."""
    parser.addini("knarr_nodes", "number of nodes in knarr's clusters", default="1")
    parser.addini("knarr_machines", "number of machines in the knarr_cluster fixture", default="0")
    parser.addini("knarr_containers", "whether pods of the knarr fixture run containers", type="bool", default=True)
    parser.getgroup("knarr").addoption(
        "--knarr-no-containers", action="store_true", help="simulate the pods of the knarr fixture; needs no privileges"
    )


@pytest.fixture(scope="session")
def knarr_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A running cluster with the Kubernetes HTTP API, separate from that of ``knarr``; see ``knarr.Cluster``."""
    from ctl.lab.cluster import Cluster

    nodes, machines = (int(request.config.getini(name)) for name in ("knarr_nodes", "knarr_machines"))
    with Cluster(nodes=nodes, rest=True, machines=machines) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def knarr_session(request: pytest.FixtureRequest) -> Iterator[TemporaryCluster]:
    """The cluster of the ``knarr`` fixture, for fixtures of a wider scope; see ``knarr.TemporaryCluster``."""
    from ctl.lib.errors import CtlError
    from ctl.testkit.cluster import TemporaryCluster

    config = request.config
    containers = config.getini("knarr_containers") and not config.getoption("knarr_no_containers")
    cluster = TemporaryCluster(int(config.getini("knarr_nodes")), containers)
    cluster.project_dir = config.rootpath
    if shared := getattr(config, "workerinput", {}).get("knarr"):
        cluster.share(**shared)
    else:
        request.addfinalizer(cluster.close)
    try:
        cluster.start()
    except CtlError as err:
        raise pytest.fail.Exception(str(err), pytrace=False) from None
    config.stash[_SESSION] = cluster
    yield cluster
    del config.stash[_SESSION]


@pytest.fixture
def knarr(knarr_session: TemporaryCluster, request: pytest.FixtureRequest) -> Iterator[Namespace]:
    """A fresh namespace in the session's cluster, with build, apply, url and more; see ``knarr.Namespace``."""
    with knarr_session.namespace(request.node.name) as namespace:
        yield namespace


@pytest.fixture
def knarr_env(knarr: Namespace) -> Iterator[Namespace]:
    """``knarr``, with KUBECONFIG and DOCKER_HOST set for client libraries and child processes."""
    from ctl.testkit.environment import client_environment

    with client_environment(knarr.env):
        yield knarr


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the state of the test's namespaces to the report of a failure."""
    report = (yield).get_result()
    if not report.failed or "knarr_session" not in getattr(item, "fixturenames", ()):
        return
    cluster = item.config.stash.get(_SESSION, None)
    for namespace in cluster.namespaces if cluster and report.when != "teardown" else ():
        section = (f"knarr: namespace {namespace.namespace}", namespace.diagnose())
        if hasattr(report.longrepr, "addsection"):  # unlike report.sections, this is also in JUnit reports
            report.longrepr.addsection(*section)
        else:
            report.sections.append(section)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Let the workers of pytest-xdist on this host share a cluster. The first one that needs it starts it."""
    if node.gateway.spec.popen:
        shared = {"key": os.urandom(6).hex(), "owner": os.getpid()}
        node.workerinput["knarr"] = node.config.stash.setdefault(_SHARED, shared)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove the cluster of the workers, if they have started one."""
    if _SHARED in config.stash:
        from ctl.testkit.cluster import TemporaryCluster

        cluster = TemporaryCluster()
        cluster.share(**config.stash[_SHARED])
        cluster.close()
