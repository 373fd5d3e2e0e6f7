"""The pytest plugin: ``knarr_cluster`` is a real cluster for the tests of a session.

``knarr_nodes = 3`` in pytest's ini file sets its number of nodes. With ``knarr_machines = 3`` each node is a separate
machine, which tests can partition, kill and pause. Machines need root, or pytest run by ``ctl enter``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ctl.lab.cluster import Cluster


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the ini settings."""
    parser.addini("knarr_nodes", "number of nodes in the knarr_cluster fixture", default="1")
    parser.addini("knarr_machines", "number of machines in the knarr_cluster fixture", default="0")


@pytest.fixture(scope="session")
def knarr_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A running cluster with the Kubernetes HTTP API; see ``ctl.lab.cluster``."""
    from ctl.lab.cluster import Cluster

    nodes, machines = (int(request.config.getini(name)) for name in ("knarr_nodes", "knarr_machines"))
    with Cluster(nodes=nodes, rest=True, machines=machines) as cluster:
        yield cluster
