"""Selects a command's cluster when several config files define one. docs/guides/kubectl.md describes the rule.

A cluster in kubectl's files is used only if ``ctl up`` added it, or if the user specifies its context. Otherwise an
inherited $KUBECONFIG could point a program that is unaware of these files at another cluster.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from control.client.config import read_config
from control.client.kubeconfig import entries, mark_of, merge
from ctl.lib.errors import CtlError

if TYPE_CHECKING:
    from ctl.client.global_flags import GlobalFlags


@dataclass(frozen=True)
class Source:
    """Config files, merged into one config, and the name of the selected context; empty if there is none."""

    files: tuple[Path, ...]
    config: dict[str, Any]
    name: str


class ExternalClusterError(CtlError):
    """The current context belongs to a cluster that ``ctl up`` did not create. ``source`` is where it was found."""

    def __init__(self, source: Source, managed: Sequence[str]) -> None:
        remedy = f"choose another ({', '.join(managed)})" if managed else "start a cluster with 'ctl up'"
        super().__init__(
            f"the cluster of the current context was not created by 'ctl up': to use it, specify "
            f"--context {source.name}, or {remedy}"
        )
        self.source = source


def source_of(context: "GlobalFlags") -> Source:
    """The config files and the context that the global flags select. Raises ExternalClusterError, ConfigError,
    DecodeError, OSError."""
    name, state = context.context_name or "", context.layout.config
    if context.config is not None:
        return _source(context.config, name)
    search = _KubeconfigSearch(name)
    env_files = [
        path for path in kubeconfig_env_files() if path != context.layout.kubeconfig
    ]  # ctl has its own config of this cluster
    if context.state_dir is None and (other := search.current(env_files)):
        return other
    try:
        source = _source(state, name)
    except PermissionError:
        if other := search.of_cluster(context.layout.state_dir):
            return other
        raise
    except FileNotFoundError:
        if context.state_dir is None and (other := search.current([_home()]) or search.named()):
            return other
        search.refuse()
        raise
    if context.state_dir is None and name and name not in entries(source.config, "contexts"):
        if other := search.current([_home()]) or search.named():
            return other
        search.refuse()
    return source


def other_state_dir(context: "GlobalFlags") -> str:
    """A note for a command on the default state directory, if 'ctl get' would use a cluster in another one."""
    import shlex

    if context.state_dir is not None:
        return ""
    try:
        source = source_of(context)
    except (CtlError, OSError, ValueError):
        return ""
    cluster = entries(source.config, "contexts").get(source.name, {}).get("cluster")
    state_dir = mark_of(entries(source.config, "clusters").get(str(cluster), {})).get("state-dir", "")
    if Path(state_dir) == context.layout.state_dir or not os.path.isdir(state_dir):  # noqa: PTH112 - it never raises
        return ""
    return (
        f"note: the context {source.name} belongs to the cluster in {state_dir}, but this command uses "
        f"{context.layout.state_dir}. For that cluster, run: export KNARR_STATE_DIR={shlex.quote(state_dir)}"
    )


def _source(path: Path, name: str) -> Source:
    config = read_config(path)
    return Source((path,), config, name or str(config.get("current-context") or ""))


def kubeconfig_env_files() -> list[Path]:
    """The files of $KUBECONFIG."""
    return [Path(name) for name in os.environ.get("KUBECONFIG", "").split(":") if name]


def _home() -> Path:
    return Path(os.environ.get("HOME") or "/", ".kube/config")


class _KubeconfigSearch:
    """Searches kubectl's files for clusters created by ``ctl up``, and records why one could not be used."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.refusals: list[CtlError] = []

    def current(self, files: Sequence[Path]) -> Source | None:
        """The context from the flags, or else the current one, if ``ctl up`` created its cluster."""
        config = self._read(files)
        name = self._name or config.get("current-context") or ""
        entry = entries(config, "contexts").get(name)
        if entry is None:
            return None
        source = Source(tuple(files), config, name)
        if _supports_grpc(config, entry):
            return source
        managed = [
            context_name for context_name, entry in entries(config, "contexts").items() if _supports_grpc(config, entry)
        ]
        self.refusals.append(ExternalClusterError(source, managed))
        return None

    def of_cluster(self, state_dir: Path) -> Source | None:
        """The context that ``ctl up`` added for a cluster whose own config this user may not read."""
        files = [*kubeconfig_env_files(), _home()]
        config = self._read(files)
        matching = [
            name
            for name, entry in entries(config, "contexts").items()
            if mark_of(entry).get("state-dir") == str(state_dir.absolute()) and _supports_grpc(config, entry)
        ]
        if self._name:
            matching = [name for name in matching if name == self._name]
        return Source(tuple(files), config, matching[0]) if matching else None

    def named(self) -> Source | None:
        """The context from the flags, if it belongs to a cluster that ``ctl up`` did not create."""
        sources = (error.source for error in self.refusals if isinstance(error, ExternalClusterError))
        return next(sources, None) if self._name else None

    def refuse(self) -> None:
        """Raise the first recorded reason (Foreign or CtlError), if there is one."""
        if self.refusals:
            raise self.refusals[0]

    def _read(self, files: Sequence[Path]) -> dict[str, Any]:
        configs = []
        for path in files:
            try:
                configs.append((path, read_config(path)))
            except FileNotFoundError:
                pass
            except (OSError, ValueError) as err:
                self.refusals.append(CtlError(f"the config {path} cannot be used: {err}"))
        return merge(configs)


def _supports_grpc(config: dict[str, Any], entry: dict[str, Any]) -> bool:
    return "grpc" in mark_of(entries(config, "clusters").get(str(entry.get("cluster")), {}))
