"""Resolves the global flags: which server, namespace, runtime and store a command uses."""

import os
lazy import _socket

from knarr.ctl.client.global_flags import KUBECONFIG_VARIABLE as KUBECONFIG_VARIABLE
from knarr.ctl.client.global_flags import GlobalFlags
from knarr.ctl.lib.defaults import CLUSTERS_VARIABLE, RUN_DIR, STATE_DIR, TEST_ENGINE_VARIABLE
lazy from knarr.containers.engine_ping import ping
lazy from knarr.containers.image_replication import replica_endpoints
lazy from knarr.control.client import Client
lazy from knarr.control.client.http.login import Login
lazy from knarr.ctl.client.config import check_not_moved, target_of
lazy from knarr.ctl.client.config_source import local_addresses, other_state_dir
lazy from knarr.ctl.client.field_managers import manager_of
lazy from knarr.ctl.lib.errors import Failure
lazy from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.parsing.durations import parse_duration
lazy from knarr.ctl.local.host.clients import store_access
lazy from knarr.ctl.local.host.runtime import ensure_runtime
lazy from knarr.ctl.local.state.cluster import LocalCluster
lazy from knarr.processes.proxy_variables import pass_on

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

    from knarr.control.client.config import Target
    from knarr.rpc.serving import TLS

RUNTIME_SOCKET = f"{RUN_DIR}/cri.sock"
DEFAULT_STATE_DIR = STATE_DIR
"""The default cluster's state directory, which must match ``knarr.ctl.local.state.layout``."""
RUNTIME_VARIABLE = "CONTAINER_RUNTIME_ENDPOINT"
"""The environment variable that selects the CRI endpoint, as in crictl. ``--runtime-endpoint`` overrides it."""
RUNTIME_CHOICES = (RUNTIME_VARIABLE, "IMAGE_SERVICE_ENDPOINT", "CRI_CONFIG_FILE")
"""All environment variables that select another runtime."""
_PROXY_SUFFIXES = ("_proxy", "_cert_file", "_cert_dir", "_ca_bundle", "_ca_certs")
"""The endings of the names in ``proxy_variables.NAMES``. A command without such variables does not load that module."""


class Context(GlobalFlags):
    """The global flags of a command, with methods that connect to the selected cluster, runtime and store.

    The methods import their dependencies lazily, to keep startup fast.
    """

    _has_passed_proxy = False
    _login: Login | None = None
    _clients: Sequence[Client] = ()

    def target(self) -> Target:
        """Server, credentials and namespace, from the flags and the config file.

        Raises NoCluster if there is neither a config nor ``--server``, or the config lacks the context.
        """
        self._pass_proxy_on()
        return target_of(self)

    def _pass_proxy_on(self) -> None:
        """Give this command's proxy and CA variables to the runtimes that may pull images for it."""
        if self._has_passed_proxy or not any(name.lower().endswith(_PROXY_SUFFIXES) for name in os.environ):
            return
        self._has_passed_proxy = True
        is_default = self._run == RUN_DIR
        pass_on(self._run, os.environ.get(CLUSTERS_VARIABLE) or (f"{STATE_DIR}-clusters" if is_default else ""))

    def client(self, blocking: bool = False, server: str = "", timeout_s: float | None = None) -> Client:
        """Return an API client for use with ``async with``. Raises NoCluster if no cluster is configured.

        Args:
            blocking: whether the caller uses ``run_blocking`` instead of an event loop.
            server: the only API server to connect to, if not empty.
            timeout_s: the request timeout, unless ``--request-timeout`` is given.
        """
        target = self.target()
        options: dict[str, Any] = {} if timeout_s is None else {"timeout_s": timeout_s}
        if self.request_timeout is not None:
            options["timeout_s"] = max(parse_duration(self.request_timeout), 0) or None
        client = Client(
            [server] if server else [target.server, *self._fallback_servers(target)],
            target.tls,
            act_as=target.act_as,
            blocking=blocking,
            warn=_Warnings().warn_once,
            login=self._login or target.login,
            trace_id=os.urandom(16).hex(),
            field_manager=self.field_manager or manager_of(self.command_path),
            **options,
        )
        self._clients = (*self._clients, client)
        return client

    def go_over_http(self, login: Login) -> None:
        """Switch to the cluster's HTTP API for the rest of the command, including the clients already open."""
        self._login = login
        for client in self._clients:
            client.go_over_http(login)

    def http_login(self) -> Login | None:
        """Return the HTTP API's URL and credentials for a cluster that is accessed over gRPC, or None if unknown."""
        target = self.target()
        url = target.http
        if not url:
            local = local_addresses(self)
            url = local.http if target.server == local.grpc or self.is_own_cluster() else ""
        if not url or target.tls is None:
            return None
        return Login(url, ca=target.tls.ca, cert=target.tls.cert, key=target.tls.key)

    def servers(self) -> list[str]:
        """Return the addresses of all API servers of a multi-host cluster, or an empty list for other clusters."""
        return self._fallback_servers(self.target())

    def _fallback_servers(self, target: Target) -> list[str]:
        """The cluster's other API servers, used when the first does not respond."""
        directory = os.fspath(self.state_dir or DEFAULT_STATE_DIR)
        if self.server or target.tls is None or os.fspath(target.tls.ca) != f"{directory}/pki/ca.crt":
            return []
        try:
            with open(f"{directory}/apiservers") as lines:  # noqa: PTH123 - pathlib takes longer to load
                return lines.read().split()
        except OSError:
            return []

    def is_own_cluster(self) -> bool:
        """Return whether the command targets the local cluster in the state directory."""
        access = self.target().tls or self.target().login
        return access is not None and access.ca == self.layout.pki / "ca.crt" and self.layout.settings.exists()

    def current_namespace(self) -> str:
        """Return the namespace from ``--namespace``, or else from the current context."""
        return self.namespace or self.target().namespace

    @property
    def runtime_endpoint(self) -> str:
        """The CRI endpoint from ``--runtime-endpoint``, $CONTAINER_RUNTIME_ENDPOINT, or else the local cluster."""
        return self._requested_runtime or self._external_runtime or self.layout.runtime_endpoint

    def is_own_runtime(self, endpoint: str) -> bool:
        """Return whether a CRI endpoint belongs to a node of the cluster in the state directory."""
        socket = os.path.realpath(endpoint.removeprefix("unix://"))
        directories = (self._run, self.state_dir or DEFAULT_STATE_DIR)
        is_inside = any(socket.startswith(f"{os.path.realpath(directory)}/") for directory in directories)
        return is_inside or socket == os.path.realpath(f"{self._run}/node.sock")

    @property
    def _external_runtime(self) -> str:
        """The endpoint given to ``ctl up --runtime-endpoint``, or an empty string for the built-in runtime."""
        try:
            return f"unix://{os.readlink(f'{self._run}/node.sock')}"  # noqa: PTH115 - pathlib takes longer to load
        except OSError:
            return ""

    @property
    def _run(self) -> str:
        """The cluster's socket directory, computed without the slow import of pathlib."""
        directory = os.fspath(vars(self).get("state_dir") or DEFAULT_STATE_DIR)
        if not directory.startswith("/") or directory != os.path.normpath(directory):
            directory = os.fspath(self.state_dir or DEFAULT_STATE_DIR)
        return RUN_DIR if directory == DEFAULT_STATE_DIR else f"{directory}/run"

    @property
    def _requested_runtime(self) -> str:
        return self.runtime_flag or os.environ.get(RUNTIME_VARIABLE, "")

    @property
    def _explicit_runtime(self) -> str:
        """The runtime endpoint that the user explicitly selected for image commands, or an empty string."""
        requested = self._requested_runtime
        # 'ctl env' sets the variable to the node's external runtime, so that value is not the user's choice.
        return "" if not self.runtime_flag and requested == self._external_runtime else requested

    def ensure_runtime(self, is_listing: bool = False) -> str:
        """Return the endpoint of knarr's container runtime, starting the runtime if necessary.

        A runtime selected by a flag is never started, and one selected by a variable only if it belongs to the state
        directory. Raises LocalClusterError if the runtime fails to start.

        With ``is_listing``, the runtime is not started if it has never run, or if the current context belongs to
        another cluster. Instead, a message is printed and Failure is raised.
        """
        self._pass_proxy_on()
        explicit = self._explicit_runtime
        is_from_ctl_env = not self.runtime_flag and explicit == f"unix://{self._run}/cri.sock"
        if explicit and not is_from_ctl_env:
            return explicit
        path = os.fspath(self.layout.runtime_socket) if self.state_dir else RUNTIME_SOCKET
        if is_listening(path):  # avoids importing gRPC's health service and most of ctl.lab
            return f"unix://{path}"
        if self.state_dir and os.environ.get(TEST_ENGINE_VARIABLE) == os.fspath(self.state_dir):
            # This waits until the test run's keeper process has started the runtime and added the user's images.
            ping(os.fspath(self.state_dir.with_name("docker.sock")))
            if is_listening(path):
                pass_on(self._run)
                return f"unix://{path}"
            is_listing = False  # a second attempt reports why the runtime does not start
        is_elsewhere = self.note_other_state_dir()
        is_used = self.layout.settings.exists()
        if is_listing and (is_elsewhere or not is_used):
            state = "is stopped" if is_used else "has never run, so it has no images, containers or volumes"
            cli.echo(f"The node runtime of {self.layout.state_dir} {state}.", err=True)
            raise Failure(int(is_used))
        return ensure_runtime(self.layout)

    @property
    def engine_socket(self) -> str:
        """The Docker Engine API socket of the state directory."""
        return f"{self._run}/docker.sock"

    def listening_engine_socket(self) -> str:
        """Return the path of the Docker API socket if the local runtime is selected and listening, or else ""."""
        self._pass_proxy_on()
        path = self.engine_socket
        return path if self._explicit_runtime in ("", f"unix://{self._run}/cri.sock") and is_listening(path) else ""

    def note_other_state_dir(self) -> bool:
        """Print a note and return True if the current context belongs to a cluster in another state directory."""
        if note := other_state_dir(self):
            cli.echo(note, err=True)
        return bool(note)

    def neighbors(self) -> list[str]:
        """Return the CRI endpoints of the cluster's other runtimes, to which new images must be copied.

        The list is empty if a flag or variable selects a different runtime.
        """
        is_own = self._explicit_runtime in ("", f"unix://{self._run}/cri.sock")  # 'ctl env' sets the latter
        return replica_endpoints(self.state_dir or DEFAULT_STATE_DIR, self._run) if is_own else []

    def store(self) -> tuple[list[str], TLS | None]:
        """The store's client URLs and the credentials for them."""
        urls = self.endpoints.split(",") if self.endpoints else []
        if urls and not any(url.startswith("https://") for url in urls):
            return urls, None
        if not urls or self.layout.settings.exists():
            if not urls:
                check_not_moved(self.layout)
            local_urls, tls = store_access(LocalCluster.load(self.layout))
            if not urls or {url.replace("//localhost:", "//127.0.0.1:") for url in urls} & {*local_urls}:
                return urls or local_urls, tls
        return urls, self.layout.admin_tls()


class _Warnings:
    """Prints the server's warnings on stderr, each text once, like kubectl."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            cli.echo(f"Warning: {text}", err=True)


def environment_for(state_dir: os.PathLike[str]) -> dict[str, str]:
    """Return the environment for running ctl against ``state_dir``, without the user's runtime overrides."""
    inherited = {name: value for name, value in os.environ.items() if name not in RUNTIME_CHOICES}
    return {**inherited, "KNARR_STATE_DIR": os.fspath(state_dir), KUBECONFIG_VARIABLE: "no"}


def is_listening(path: str) -> bool:
    """Return whether a process accepts connections on the Unix socket ``path``."""
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        connection.connect(path)
    except OSError:
        return False
    finally:
        connection.close()
    return True
