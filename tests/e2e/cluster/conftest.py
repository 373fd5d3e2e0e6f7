"""A full cluster for the tests in this directory, with its own state directory, ports and networks."""

import json
import os
import select
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, chdir
from pathlib import Path

import pytest
from support import preloaded
from support.abilities import require_root

from knarr.ctl.client.context import environment_for
from knarr.ctl.lab import cluster as lab
from knarr.installation.packages import PACKAGES
from knarr.linux import compat

IMAGE = "python:host"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Everything here needs root and runs alone. The tests of a file share a cluster, and may build on each other."""
    here = str(Path(__file__).parent)
    for item in items:
        if str(item.path).startswith(here):
            item.add_marker(pytest.mark.root)
            item.add_marker(pytest.mark.serial)
            item.add_marker(pytest.mark.random_order(disabled=True))
            if item.get_closest_marker("timeout") is None:
                item.add_marker(pytest.mark.timeout(180))


class Cluster(lab.Cluster):
    """The product's ``Cluster``, with helpers that let tests kill its processes."""

    preloads = False
    """Whether ``ctl`` is forked from a process that has already imported it, which saves half a second of CPU time."""

    def up(self) -> str:
        """Start the cluster with node ports on all addresses, as a plain ``ctl up`` does."""
        self._node_ports = "all"
        return super().up()

    def run(self, *words: str, stdin: str | None = None, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        """See ``knarr.ctl.lab.cluster``."""
        if not self.preloads:
            return super().run(*words, stdin=stdin, timeout_s=timeout_s)
        environment = environment_for(self.state_dir) | {"KNARR_WARM": "no"}  # it would load the modules once more
        return preloaded.run(["knarr.ctl", *words], stdin, environment, timeout=timeout_s)

    def pid(self, component: str) -> int:
        """The process that runs as ``component``."""
        return int(json.loads(self.layout.pid_file(component).read_text())["pid"])

    def kill(self, *components: str) -> None:
        """SIGKILL the components and wait until they have exited, so that the next ``ctl`` cannot find them running."""
        pidfds = [compat.pidfd_open(self.pid(component)) for component in components]
        for pidfd in pidfds:
            compat.pidfd_send_signal(pidfd, signal.SIGKILL)
        for pidfd in pidfds:
            select.select([pidfd], [], [])
            os.close(pidfd)


@pytest.fixture(scope="session")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where the first cluster caches its images for later clusters. Packing Python takes 5 s of CPU time."""
    return tmp_path_factory.mktemp("images") / "images"


@pytest.fixture(scope="module")
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, images: Path
) -> Iterator[Cluster]:
    """A cluster that is up, with a Python image.

    It has as many nodes as the module's ``NODES`` says, or one, and serves the HTTP API if the module has ``REST``.
    """
    require_root()
    project = tmp_path_factory.mktemp("project")
    for name in ("knarr", *PACKAGES):  # a user's own packages, which must not shadow knarr's
        (project / name).mkdir()
        (project / name / "__init__.py").write_text("raise SystemExit('this is the package of the user')\n")
    instance = Cluster(getattr(request.module, "NODES", 1), hasattr(request.module, "REST"))
    stored = instance.state_dir / "cri" / "images"
    if images.exists():
        shutil.copytree(images, stored, symlinks=True)
    with ExitStack() as stack:
        with chdir(project):
            stack.enter_context(instance)
            if not images.exists():
                instance.ctl("image", "from-host", "python3", "--tag", IMAGE)
                shutil.copytree(stored, images, symlinks=True)
        instance.preloads = True
        yield instance
