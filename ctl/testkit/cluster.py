"""``knarr.TemporaryCluster``: a cluster for tests, which is removed even if the program is killed."""

import json
import os
import re
import subprocess
import time
import warnings
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Self

from knarr.containers.leniencies import PortabilityWarning
from knarr.ctl.client.context import RUNTIME_CHOICES
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import NAMES, supply_missing
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.environment import (
    DOCKER_VARIABLES,
    cache_bytes_max,
    docker_variables,
    path_variable,
    user_state_dir,
)
from knarr.ctl.testkit.keeper import CHECKED, POLL_S, PREFIX, WARNINGS, Keeper
from knarr.ctl.testkit.namespace import Namespace
from knarr.ctl.testkit.options import Options, resolve_options
from knarr.ctl.testkit.portability import recorded_leniencies
from knarr.ctl.testkit.remedies import export_command
from knarr.ctl.testkit.rest import TIMEOUT_S, RestClient
from knarr.ctl.testkit.teardown import delete_namespace, tear_down
from knarr.installation import installed, portable

WITHOUT_CONTAINERS = (
    "note: a cluster without containers runs anywhere: 'pytest --knarr-no-containers', "
    "'ctl test-cluster --no-containers' or TemporaryCluster(containers=False)"
)
OVERRIDING_VARIABLES = ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT", *RUNTIME_CHOICES)


class TemporaryCluster:
    """A cluster for tests. Use it as a context manager, or call :meth:`start` and :meth:`close`.

    It has its own directory, ports and networks, and changes neither your cluster nor your kubeconfig. It starts with
    your images and your build cache, but building, pulling or removing images in it does not affect yours. The
    cluster is removed even if the program is killed.

    Args:
        nodes: the number of nodes.
        containers: whether pods run containers. If False, the nodes are hollow: pods become ready, but nothing
            runs. Such a cluster needs no privileges and no kernel namespaces.
        node_specs: the sizes, labels and taints of the nodes, as values of ``ctl up --node-spec``, such as
            ``["cpu=2", "2:memory=512Mi,label=zone=b"]``.
        snapshot: a directory that :meth:`save` has written. The cluster starts as a copy of it, which also sets the
            defaults of the other arguments.
        kubernetes: a version such as ``"1.33"``, or a directory with its programs, to run Kubernetes' own control
            plane as ``ctl up --kubernetes`` does. The constructor downloads a version the first time it is used.

    Example::

        with TemporaryCluster(containers=False) as cluster, cluster.namespace() as namespace:
            namespace.apply("k8s/")
    """

    def __init__(
        self,
        nodes: int = 1,
        containers: bool = True,
        *,
        node_specs: Sequence[str] = (),
        snapshot: str | os.PathLike[str] | None = None,
        kubernetes: str | os.PathLike[str] | None = None,
    ) -> None:
        options = resolve_options(nodes, containers, node_specs, snapshot, kubernetes)
        self._programs = {"kubernetes_dir": options.kubernetes_dir, "kubernetes_version": options.kubernetes_version}
        self.kubernetes_version = options.kubernetes_version
        """The upstream Kubernetes version, such as ``"1.33.2"``, or an empty string for knarr's control plane."""
        self.nodes = options.nodes
        """The number of nodes."""
        self.containers = options.containers
        """Whether pods run containers."""
        self._node_specs = options.node_specs
        self._snapshot = options.snapshot
        self._kept: set[str] = set()  # the names of namespaces
        self._reported: set[str] = set()  # the UIDs of events
        self._keeper = Keeper.temporary()
        self._user_variables = set(os.environ)  # before the fixture knarr_env changes them
        self.project_dir: Path | None = None
        """The directory in which relative paths are looked up if the working directory does not contain them.

        Under pytest, this is the rootdir.
        """
        self.namespaces: list[Namespace] = []
        """The namespaces created by :meth:`namespace` whose ``with`` block has not ended yet."""

    def share(self, key: str, owner: int) -> None:
        """Share one cluster with other processes that pass the same arguments. Call this before :meth:`start`.

        Args:
            key: a random word of at most 12 characters.
            owner: the ID of the process that calls :meth:`close`. The cluster is also removed when it exits.
        """
        self._keeper = Keeper.temporary(key, owner)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the cluster if it is not running yet, and wait until it is ready. Raises CtlError."""
        if self.containers and not portable.LINUX:
            raise CtlError(portable.needs_linux("a test cluster with containers"))
        cache_bytes_max()  # an invalid value is not a problem of the host
        options = Options(self.nodes, self.containers, self._node_specs, self._snapshot, **self._programs)
        try:
            self._keeper.start(options, user_state_dir())
        except CtlError as err:
            is_about_host = self.containers and not self._snapshot and (self._keeper.directory / CHECKED).exists()
            if is_about_host:
                raise CtlError(f"{err}\n{WITHOUT_CONTAINERS}") from None
            raise
        supply_missing(self._keeper.directory / "bin", self.env, NAMES if self.containers else ["kubectl"])
        for warning in (self._keeper.directory / WARNINGS).read_text().splitlines():
            warnings.warn(warning, stacklevel=2)

    def save(self, directory: str | os.PathLike[str], *, resume: bool = True) -> None:
        """Save the objects, images and volumes as a snapshot, from which other clusters can start. Raises CtlError.

        If there are volumes, the cluster is stopped while they are copied, so its pods restart.

        Args:
            directory: a new or empty directory, or a snapshot to replace. It will contain the cluster's secrets.
            resume: if False, the cluster may be left stopped, which saves time if it is closed next.
        """
        if not self.kubeconfig.exists():
            raise CtlError("the test cluster is not running: call start() before save()")
        cluster = {"containers": self.containers, "nodes": self.nodes, "node_specs": self._node_specs, **self._programs}
        argv = [installed.python, "-P", "-m", "knarr.ctl.testkit.snapshots.save", str(self.state_dir)]
        argv += [str(Path(directory).resolve()), json.dumps({"cluster": cluster, "resume": resume})]
        result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode:
            raise CtlError(f"cannot save the snapshot: {result.stderr.strip()}")

    def keep(self) -> str:
        """Keep the cluster and the namespaces now in use, even after :meth:`close` and the end of the program.

        Returns:
            Shell commands for connecting to the cluster and for removing it.
        """
        remove = self._keeper.keep()
        self._kept.update(namespace.namespace for namespace in self.namespaces)
        env = self.namespaces[-1].env if self.namespaces else self.env
        return f"{export_command(env, self._user_variables)}\n{remove}"

    @classmethod
    def remove(cls, directory: str | os.PathLike[str]) -> None:
        """Remove a cluster that was preserved with :meth:`keep`, given its directory. Raises CtlError."""
        keeper = Keeper(Path(directory).absolute(), os.getpid())
        if not (keeper.directory.name.startswith(PREFIX) and keeper.log.exists()):
            raise CtlError(f"there is no test cluster in {directory}")
        keeper.remove()

    def close(self) -> None:
        """Remove a started cluster and its files, unless :meth:`keep` was called. Raises CtlError if that fails."""
        if not self._keeper.is_kept:
            self._keeper.remove()

    @property
    def state_dir(self) -> Path:
        """The state directory, for ``ctl --state-dir``. Its ``logs`` subdirectory holds the components' logs."""
        return self._keeper.state_dir

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig file, with the namespace ``default``."""
        return Layout(self.state_dir).kubeconfig

    @property
    def env(self) -> dict[str, str | None]:
        """The environment variables that point clients to this cluster. None means that a variable must be unset."""
        variables: dict[str, str | None] = dict.fromkeys((*OVERRIDING_VARIABLES, *DOCKER_VARIABLES))
        variables |= {"KUBECONFIG": str(self.kubeconfig), "KNARR_STATE_DIR": str(self.state_dir)}
        variables |= {"KNARR_KUBECONFIG": "no", "USE_EXISTING_CLUSTER": "true"}  # the latter is envtest's
        if self.containers:
            variables |= docker_variables(Layout(self.state_dir).engine_socket, self._keeper.directory)
        return variables | path_variable(self._keeper.directory)

    @contextmanager
    def namespace(self, prefix: str = "test") -> Iterator[Namespace]:
        """Create a namespace for a ``with`` block, and delete it afterwards. Its name is ``prefix`` with a suffix.

        At the end of the block, each ``NotPortable`` event becomes a ``PortabilityWarning``.
        """
        name = f"{re.sub('[^a-z0-9]+', '-', prefix.lower())[:40].strip('-') or 'test'}-{os.urandom(4).hex()}"
        api = RestClient(Layout(self.state_dir))
        api.request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        if self.kubernetes_version:
            self._wait_for_defaults(api, name)
        namespace = Namespace(self, name)
        self.namespaces.append(namespace)
        programs = namespace._programs
        problems = []
        try:
            yield namespace
            if not programs.has_verdict:
                programs.check_faults()
        finally:
            self.namespaces.remove(namespace)
            with closing(namespace):
                leniencies = recorded_leniencies(api, self._reported, name)
                if programs and name not in self._kept:
                    problems = tear_down(api, name, namespace._applied, programs, namespace.timeout)
                elif name not in self._kept:
                    delete_namespace(api, name)
        if not programs.has_verdict:
            programs.check_end(problems)
        for message in leniencies:
            warnings.warn(message, PortabilityWarning, stacklevel=3)

    @staticmethod
    def _wait_for_defaults(api: RestClient, name: str) -> None:
        """Wait until a new namespace has its default service account and CA ConfigMap, which pods need."""
        deadline = time.monotonic() + TIMEOUT_S
        for path in ("serviceaccounts/default", "configmaps/kube-root-ca.crt"):
            while api.request("GET", f"/api/v1/namespaces/{name}/{path}") is None:
                if time.monotonic() > deadline:
                    raise CtlError(f"kube-controller-manager has not created {path} in the namespace {name}")
                time.sleep(POLL_S)
