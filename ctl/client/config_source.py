"""Selects a command's cluster when several config files define one. docs/run/kubectl.md describes the rule.

A cluster in kubectl's files is used only if ``ctl up`` added it, or if the user specifies its context. Otherwise an
inherited $KUBECONFIG could point a program that is unaware of these files at another cluster.

The cluster is selected once per command. If $KUBECONFIG is set but not used, the command fails or prints a warning.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
lazy import shlex

from knarr.control.client.config import read_config, target_in
from knarr.control.client.kubeconfig import SECTIONS, entries, mark_of, merge, pem_file
from knarr.ctl.client.global_flags import DEFAULT_CONTEXT, KUBECONFIG_VARIABLE
from knarr.ctl.lib.defaults import INTERCEPT_KUBECONFIG
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats import text
from knarr.storage.user_files import is_pipe, read_file
lazy from knarr.ctl.lib.console.text_files import warn_about

if TYPE_CHECKING:
    from knarr.ctl.client.global_flags import GlobalFlags


class Source(NamedTuple):
    """A merged kubeconfig, the files it came from, and the name of the selected context, if any."""

    files: tuple[Path, ...]
    config: dict[str, Any]
    name: str
    warning: str = ""
    """A warning that explains why $KUBECONFIG was ignored, or an empty string."""

    @property
    def has_context(self) -> bool:
        """Whether the config defines the selected context."""
        return self.name in entries(self.config, "contexts")

    @property
    def cluster(self) -> dict[str, Any]:
        """The selected context's cluster entry, or an empty dict if it is missing."""
        name = entries(self.config, "contexts").get(self.name, {}).get("cluster")
        return entries(self.config, "clusters").get(str(name), {})


class Addresses(NamedTuple):
    """The addresses of a cluster's gRPC and HTTP APIs."""

    grpc: str = ""
    http: str = ""


class UnusableContext(CtlError):
    """The kubeconfig selects no usable cluster. ``source`` holds the config, so that ``ctl config`` can edit it."""

    def __init__(self, message: str, source: Source) -> None:
        super().__init__(message)
        self.source = source


class ExternalClusterError(UnusableContext):
    """The current context belongs to a cluster that ``ctl up`` did not create. ``source`` is where it was found."""

    def __init__(self, source: Source, managed: Sequence[str]) -> None:
        remedy = f"choose another ({', '.join(managed)})" if managed else "start a cluster with 'ctl up'"
        super().__init__(
            f"the cluster of the current context was not created by 'ctl up': to use it, specify "
            f"--context {source.name}, or {remedy}",
            source,
        )


def source_of(context: GlobalFlags) -> Source:
    """Return the kubeconfig and context that the global flags select.

    Raises CtlError, ConfigError, DecodeError or OSError.
    """
    return context.resolve_once("source", _select)


def warn_about_source(context: GlobalFlags) -> None:
    """Warn, at most once per command, if $KUBECONFIG is being ignored."""
    if warning := source_of(context).warning:
        context.resolve_once("warning", lambda _: cli.echo(f"Warning: {warning}", err=True))


def _select(context: GlobalFlags) -> Source:
    if context.config is not None:
        return _source(context.config, context.context_name or "")
    if context.program.follows_kubeconfig:
        return _select_like_kubectl(context)
    if not context.heeds_kubeconfig_variable():
        return _select_local(context)
    files = kubeconfig_env_files()
    if files == [Path(INTERCEPT_KUBECONFIG)]:
        source = _read_variable(context)
        if _is_local_cluster(context, source):
            return source  # the state directory's config would make the program an administrator
    has_pipe = any(map(is_pipe, files))  # unlike a file, it cannot be a leftover in the environment
    starts_with_own = bool(files) and files[0].absolute() == context.layout.kubeconfig
    is_own_file = starts_with_own and not (context.context_name and files[1:])
    if context.state_dir is None and (has_pipe or not is_own_file):
        return _select_from_variable(context, has_pipe)
    if has_pipe:
        source = _read_variable(context)
        if not _is_local_cluster(context, source):
            raise CtlError("$KUBECONFIG and $KNARR_STATE_DIR select different clusters: unset one, or use --kubeconfig")
        return source
    local = _select_local(context)
    is_same_cluster = False
    with suppress(CtlError, OSError, ValueError):
        source = _read_variable(context)
        is_same_cluster = _is_local_cluster(context, source)
        is_untouched = is_own_file and entries(source.config, "contexts").get(source.name) == DEFAULT_CONTEXT
        if is_untouched or _identity(source) == _identity(local):
            return local
    if os.environ.get(KUBECONFIG_VARIABLE) == "no" and not is_same_cluster:
        return local  # a program that starts its own cluster has merely inherited the user's variable
    if is_own_file:
        return _with_warning(local, "ctl has its own config of this cluster", "use --kubeconfig, or 'ctl config'")
    return _with_warning(local, "$KNARR_STATE_DIR takes precedence", "unset one of them, or use --kubeconfig")


def _select_like_kubectl(context: GlobalFlags) -> Source:
    """Select a context from $KUBECONFIG or else ~/.kube/config, whichever cluster it names. Raises CtlError."""
    files = kubeconfig_env_files() or [_home()]
    source = _merged_source(files, context.context_name or "")
    if source.has_context:
        return source
    source.config.update({section: None for section in SECTIONS if not source.config[section]})  # for 'config view'
    names = ":".join(map(str, files))
    if source.name:
        raise UnusableContext(f'context "{source.name}" does not exist in {names}', source)
    remedy = "start a cluster with 'kind create cluster' or 'ctl up'"
    if entries(source.config, "contexts"):
        remedy = f"select one with 'kubectl config use-context NAME', or {remedy}"
    raise UnusableContext(f"no current context is set in {names}: {remedy}", source)


def _select_from_variable(context: GlobalFlags, has_pipe: bool) -> Source:
    """Select a context from $KUBECONFIG. If the file is meant for another cluster, fall back to the local cluster."""
    source = _read_variable(context)
    if source.has_context:
        if context.context_name or _is_from_ctl_up(source) or _is_local_cluster(context, source):
            return source
        error: CtlError = _external_cluster_error(source)
        reason = f"'ctl up' did not create the cluster of its context {source.name}"
        remedy = f"choose with --context {source.name} or --state-dir {shlex.quote(str(context.layout.state_dir))}"
    else:
        error = UnusableContext(f'$KUBECONFIG has no context "{source.name}"', source)
        reason = f'it has no context "{source.name}"'
        remedy = "unset it, or use --kubeconfig"
    if not has_pipe:
        with suppress(FileNotFoundError, ExternalClusterError):
            if (local := _select_local(context)).has_context:
                return _with_warning(local, reason, remedy)
    raise error


def _read_variable(context: GlobalFlags) -> Source:
    """Read and merge the files in $KUBECONFIG. Raises CtlError if they are damaged or select no context."""
    source = _merged_source(kubeconfig_env_files(), context.context_name or "")
    if not source.files:
        raise CtlError("$KUBECONFIG names no file: correct or unset the variable")
    if not any(path.exists() for path in source.files):
        problem = "names no existing file: correct"
    elif not entries(source.config, "contexts"):
        problem = "has no contexts: correct"
    elif not source.has_context and not context.context_name:
        problem = "has no valid current-context: specify --context,"
    elif source.has_context and not source.cluster:
        problem = f'lacks the cluster of the context "{source.name}": add it,'
    else:
        return source
    raise UnusableContext(f"$KUBECONFIG ({os.environ['KUBECONFIG']}) {problem} or unset the variable", source)


def _select_local(context: GlobalFlags) -> Source:
    """Select the state directory's config. Fall back to kubectl's files if it is unreadable or lacks the context."""
    name = context.context_name or ""
    try:
        source = _source(context.layout.config, name)
    except PermissionError:
        if other := _find_local_context(context):
            return other
        raise
    except FileNotFoundError:
        if context.layout.kubeconfig not in kubeconfig_env_files() and (other := _find_in_home(context)):
            return other
        raise
    if name and not source.has_context:
        return _find_local_context(context) or _find_in_home(context) or source
    return source


def _find_in_home(context: GlobalFlags) -> Source | None:
    """Select a context from ~/.kube/config. Return None if it has none or a state directory is set. Raises CtlError."""
    if context.state_dir is not None:
        return None
    source = _merged_source([_home()], context.context_name or "")
    if not source.has_context:
        return None
    if not context.context_name and not _is_from_ctl_up(source):
        raise _external_cluster_error(source)
    return source


def _find_local_context(context: GlobalFlags) -> Source | None:
    """Find a context for the local cluster in the user's kubeconfig files, preferring the selected context."""
    files = [path for path in (*kubeconfig_env_files(), _home()) if os.access(path, os.R_OK)]
    source = _merged_source(files, context.context_name or "")
    added = [name for name, entry in entries(source.config, "contexts").items() if mark_of(entry)]
    candidates = [source] if context.context_name else [source, *(source._replace(name=name) for name in added)]
    return next((candidate for candidate in candidates if _is_local_cluster(context, candidate)), None)


def _with_warning(source: Source, reason: str, remedy: str) -> Source:
    used = f"the context {source.name} of {source.files[0]}"
    return source._replace(warning=f"using {used} instead of $KUBECONFIG, because {reason}: {remedy}")


def _identity(source: Source) -> tuple[object, ...]:
    """Return a context's server, namespace and credentials as a comparable tuple. Raises ConfigError or OSError."""
    target = target_in(source.files[0], source.config, source.name)
    login = target.login
    access = target.tls or target.login
    if login is not None:  # one config may embed the files that another names
        login = replace(login, ca=None, cert=None, key=None, directory=Path())
    return target.server, target.namespace, target.act_as, login, access and access.cert and read_file(access.cert)


def local_addresses(context: GlobalFlags) -> Addresses:
    """Return the API addresses from the state directory's kubeconfig. They are empty if the HTTP API is disabled."""
    with suppress(OSError, ValueError):
        for cluster in entries(read_config(context.layout.kubeconfig), "clusters").values():
            if mark := mark_of(cluster):
                return Addresses(str(mark.get("grpc") or ""), str(cluster.get("server") or ""))
    return Addresses()


def _is_local_cluster(context: GlobalFlags, source: Source) -> bool:
    """Return whether the selected context points to the cluster in the state directory."""
    if mark := mark_of(source.cluster):
        return mark.get("state-dir") == str(context.layout.state_dir.absolute())
    # An entry that a user wrote lacks knarr's extension, so compare its address and CA.
    server = str(source.cluster.get("server") or "").rstrip("/").replace("//localhost:", "//127.0.0.1:")
    if not server or server not in local_addresses(context):
        return False
    ca = pem_file(Path(), source.cluster, "certificate-authority")  # another distribution may have the port by now
    return ca is None or read_file(ca).split() == read_file(context.layout.admin_tls().ca).split()


def marked_state_dir(source: Source) -> str:
    """Return the state directory of the selected cluster, or "" if that cluster is not on this host.

    The CA is compared, because the file may come from another host that has the same directory.
    """
    directory = str(mark_of(source.cluster).get("state-dir", ""))
    with suppress(OSError, ValueError):
        ca = pem_file(source.files[0], source.cluster, "certificate-authority")
        if directory and ca and read_file(ca) == read_file(f"{directory}/pki/ca.crt"):
            return directory
    return ""


def is_served_at(state_dir: str, url: object) -> bool:
    """Return whether ``url`` is the address of the cluster's HTTP API. A user may have edited the kubeconfig."""
    with suppress(OSError, ValueError):
        return entries(read_config(Path(state_dir, "kubeconfig")), "clusters").get("knarr", {}).get("server") == url
    return False


def other_state_dir(context: GlobalFlags) -> str:
    """Return a note if the command uses the default state directory but the current context uses another, or ""."""
    if context.state_dir is not None:
        return ""
    try:
        source = source_of(context)
    except CtlError, OSError, ValueError:
        return ""
    state_dir = mark_of(source.cluster).get("state-dir", "")
    if Path(state_dir) == context.layout.state_dir or not os.path.isdir(state_dir):  # noqa: PTH112 - it never raises
        return ""
    return (
        f"note: the context {source.name} belongs to the cluster in {state_dir}, but this command uses "
        f"{context.layout.state_dir}. For that cluster, run: export KNARR_STATE_DIR={shlex.quote(state_dir)}"
    )


def _source(path: Path, name: str) -> Source:
    config = _read_config(path)
    return Source((path,), config, name or str(config.get("current-context") or ""))


def _read_config(path: Path) -> dict[str, Any]:
    def warn(message: str) -> None:
        warn_about(path)(message)

    return read_config(path, warn)


def kubeconfig_env_files() -> list[Path]:
    """The files of $KUBECONFIG."""
    return [Path(name) for name in dict.fromkeys(os.environ.get("KUBECONFIG", "").split(":")) if name]


def _home() -> Path:
    return Path(os.environ.get("HOME") or "/", ".kube/config")


def _merged_source(files: Sequence[Path], name: str) -> Source:
    """Read and merge kubeconfig files. As in kubectl, missing files are skipped. Unreadable files raise CtlError."""
    configs = []
    for path in files:
        try:
            configs.append((path, _read_config(path)))
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as err:
            raise CtlError(f"the config {path} cannot be used: {text.reason(err)}") from err
    config = merge(configs)
    return Source(tuple(files), config, name or config["current-context"])


def _is_from_ctl_up(source: Source) -> bool:
    return bool(mark_of(source.cluster))


def _external_cluster_error(source: Source) -> ExternalClusterError:
    names = entries(source.config, "contexts")
    return ExternalClusterError(source, [name for name in names if _is_from_ctl_up(source._replace(name=name))])
