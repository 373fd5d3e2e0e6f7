"""Chooses the engine for ``docker`` by Docker's flags, variables and contexts.

If the chosen socket belongs to one of the user's state directories, the command behaves as it does in ``ctl``, and
starts that engine if necessary. Any other engine is reached only through Docker's API, and is never started.
"""

import os
import sys

from knarr.ctl.client.context import RUNTIME_CHOICES, Context
from knarr.ctl.client.engine.api import open_connection
from knarr.ctl.client.images.credentials import docker_config_file, read_config_or_warn
from knarr.ctl.client.images.docker_contexts import DEFAULT_HOST, context_file, host_of
from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
lazy from knarr.installation.portable import needs_linux

# ruff: noqa: PTH116, PTH120 -- pathlib takes longer to load than most commands run

REAL_CLIENT = "install Docker's own client (docker-ce-cli), which also works with knarr's engine"


class DockerContext(Context):
    """The global flags of ``docker``, and the engine that they select."""

    words: list[str]
    """The whole command line."""
    host_flag: str | None = None
    context_flag: str | None = None
    config_directory: str | None = None
    uses_tls = False
    default_host = ""
    """The engine's address in the context "default"."""
    _problem: CtlError | None = None
    """Why the selected engine cannot be used. Commands that need no engine, such as ``context use``, still work."""

    def select_engine(self) -> None:
        """Set ``state_dir`` or ``other_engine``. Raises CtlError for conflicting flags."""
        if self.host_flag and self.context_flag:
            raise CtlError("conflicting options: cannot specify both --host and --context")
        if self.config_directory:
            os.environ["DOCKER_CONFIG"] = self.config_directory
        for name in RUNTIME_CHOICES:
            os.environ.pop(name, None)
        if state_dir := os.environ.get("KNARR_STATE_DIR"):
            vars(self)["state_dir"] = state_dir
        named_host = self.host_flag or os.environ.get("DOCKER_HOST")
        self.default_host = named_host or f"unix://{os.path.abspath(self.engine_socket)}"  # noqa: PTH100
        variable = os.environ.pop("DOCKER_CONTEXT", "")  # or the shared code would warn that ctl ignores it
        stored = read_config_or_warn(docker_config_file()).get("currentContext")
        self.docker_context = self.context_flag or ("" if named_host else variable or str(stored or "")) or "default"
        try:
            if self.docker_context != "default":
                self.uses_tls |= os.access(context_file(self.docker_context, "tls", ""), os.F_OK)
                self._select_host(host_of(self.docker_context))
            elif named_host:
                self._select_host(named_host)
        except CtlError as err:
            self._problem = err
            self.other_engine = "unknown"

    def _select_host(self, host: str) -> None:
        scheme, _, address = (host if "://" in host else f"tcp://{host}").partition("://")
        if scheme == "unix":
            path = address or DEFAULT_HOST.removeprefix("unix://")
            if state_dir := self._state_dir_of(os.path.realpath(path)):
                vars(self)["state_dir"] = state_dir
            else:
                self.other_engine = path
        elif scheme == "tcp" and not (
            self.uses_tls or os.environ.get("DOCKER_TLS_VERIFY") or os.environ.get("DOCKER_TLS")
        ):
            self.other_engine = f"tcp://{address}"
        else:
            protocol = "TLS" if scheme == "tcp" else scheme
            raise CtlError(f"knarr's built-in client cannot connect to {host} with {protocol}: {REAL_CLIENT}")

    def _state_dir_of(self, socket: str) -> str:
        """Return the user's state directory whose engine has this socket, or "". The engine need not be running."""
        known = {
            f"{defaults.RUN_DIR}/docker.sock": defaults.STATE_DIR,
            self.engine_socket: vars(self).get("state_dir") or defaults.STATE_DIR,
        }
        if of_test_run := os.environ.get(defaults.TEST_ENGINE_VARIABLE):
            known[f"{os.path.dirname(of_test_run)}/docker.sock"] = of_test_run
        for path, state_dir in known.items():
            if os.path.realpath(path) == socket:
                return state_dir
        directory = socket.removesuffix("/run/docker.sock")
        is_state_dir = directory not in (socket, defaults.STATE_DIR) and os.access(f"{directory}/up.json", os.F_OK)
        return directory if is_state_dir and os.stat(directory).st_uid == os.geteuid() else ""

    @property
    def runtime_endpoint(self) -> str:
        """The CRI endpoint of the selected state directory. Another engine has none."""
        return "/dev/null" if self.other_engine else super().runtime_endpoint

    def listening_engine_socket(self) -> str:
        """Return the engine's address, or "" if it must be started. Raises CtlError if another engine is down."""
        if self._problem:
            raise self._problem
        if not self.other_engine:
            return super().listening_engine_socket()
        host = self.other_engine if "://" in self.other_engine else f"unix://{self.other_engine}"
        try:
            open_connection(self.other_engine).close()
        except PermissionError as err:
            raise CtlError(f"permission denied while trying to connect to the Docker daemon socket at {host}") from err
        except (OSError, ValueError) as err:
            raise CtlError(f"Cannot connect to the Docker daemon at {host}. Is the docker daemon running?") from err
        return self.other_engine

    def ensure_runtime(self, is_listing: bool = False) -> str:
        """Start the runtime even for a listing, because scripts expect a running engine. Raises CtlError."""
        if self.other_engine:
            host = self.listening_engine_socket()
            raise CtlError(f"knarr's built-in client builds only on your own engine, and not on {host}: {REAL_CLIENT}")
        if sys.platform != "linux":
            raise CtlError(needs_linux("knarr's Docker engine"))
        return super().ensure_runtime()

    def note_other_state_dir(self) -> bool:
        """Print nothing, because the current kubeconfig context has no meaning for ``docker``."""
        return False
