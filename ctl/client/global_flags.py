"""Holds the values of ctl's global flags as the user gave them."""

import os
lazy from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.program import Program
lazy from knarr.ctl.local.state.layout import DEFAULT_STATE_DIR, Layout

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any


KUBECONFIG_VARIABLE = "KNARR_KUBECONFIG"
"""The environment variable that, when set to ``no``, makes ``ctl up`` leave the user's kubeconfig unchanged."""
DEFAULT_CONTEXT = {"cluster": "knarr", "user": "kubernetes-admin", "namespace": "default"}
"""The context that ``ctl up`` writes to both configs in the state directory."""


class PathFlag:
    """A descriptor that stores a path as a string and returns a Path, so that pathlib is only imported on use."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, flags: object, owner: type) -> Path | None:
        value: Path | str | None = vars(flags).get(self._name)
        if not isinstance(value, str):
            return value
        if value and self._name == "state_dir":  # the components run in another working directory
            return Path(value).absolute()
        return Path(value) if value or self._name != "config" else None  # as in kubectl, an empty one is not set

    def __set__(self, flags: object, value: Path | str | None) -> None:
        vars(flags)[self._name] = value


class GlobalFlags:
    """The global flags, which every command accepts."""

    program = Program()
    """The entrance through which the command was called."""
    config = PathFlag()
    """The config file."""
    state_dir = PathFlag()
    """The cluster's state directory."""
    cluster_name: str | None = None
    context_name: str | None = None
    server: str | None = None
    proxy_url: str | None = None
    namespace: str | None = None
    runtime_flag: str | None = None
    endpoints: str | None = None
    request_timeout: str | None = None
    field_manager: str | None = None
    chunk_size: int | None = None
    act_as: str | None = None
    act_as_groups: Sequence[str] = ()
    given_flags: Sequence[str] = ()
    """The names of the attributes that were set on the command line rather than by environment variables."""
    given_options: Sequence[str] = ()
    """The names of the options that follow the first command word. Defaults and environment variables do not count."""
    docker_context = "default"
    """The name of the Docker context that selects the engine."""
    other_engine = ""
    """The socket or ``tcp://`` address of a Docker engine that is not in a state directory, if one is selected."""
    has_local_cluster_flag = False
    """Whether a flag such as ``--state-dir`` selects a local cluster, which no variable may then override."""
    command_path: Sequence[str] = ()
    """The names of the command and of its groups, such as ``["set", "image"]``."""
    of_cri: Mapping[str, Any] = {}
    """The crictl-compatible options of ``ctl cri``."""
    of_compose: Mapping[str, Any] = {}
    """The options of ``ctl compose``."""
    of_kind: Mapping[str, Any] = {}
    """The options of ``ctl kind``."""

    def __init__(self, **flags: Any) -> None:
        self.__dict__.update(flags)
        self._resolved: dict[str, Any] = {}

    def resolve_once[T](self, key: str, resolve: Callable[[GlobalFlags], T]) -> T:
        """Call ``resolve`` once per key and cache its result or CtlError, to keep the configuration consistent."""
        if key not in self._resolved:
            try:
                self._resolved[key] = resolve(self)
            except CtlError as err:
                self._resolved[key] = err
        result: T | CtlError = self._resolved[key]
        if isinstance(result, CtlError):
            raise result
        return result

    def forget_resolved(self) -> None:
        """Read the configuration again at its next use, because the command has changed it."""
        self._resolved.clear()

    def heeds_kubeconfig_variable(self) -> bool:
        """Whether $KUBECONFIG is set, and no flag selects the cluster."""
        if not os.environ.get("KUBECONFIG") or vars(self).get("config"):
            return False
        state_dir = vars(self).get("state_dir")
        return state_dir is None or os.fspath(state_dir) == os.environ.get("KNARR_STATE_DIR")

    @property
    def layout(self) -> Layout:
        """Paths of the state directory."""
        return Layout(self.state_dir or DEFAULT_STATE_DIR)
