"""Makes sure that a command acts on the target that its global flags select.

A flag always wins over an environment variable. But every command accepts all global flags and reads only some, so a
flag can have no effect. The command is then refused if ignoring the flag could destroy something that the user did not
mean. Otherwise it prints a warning and runs. A command that no table here lists is assumed to overwrite data.
"""

import os

from knarr.ctl.client.context import RUNTIME_VARIABLE, Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.cli import echo
from knarr.ctl.lib.parsing.parser import UsageError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

FLAGS = {
    "config": "--kubeconfig",
    "context_name": "--context",
    "server": "--server",
    "proxy_url": "--proxy-url",
    "namespace": "--namespace",
    "act_as": "--as",
    "act_as_groups": "--as-group",
    "state_dir": "--state-dir",
    "cluster_name": "--cluster",
    "runtime_flag": "--runtime-endpoint",
    "endpoints": "--endpoints",
}
"""Maps Context attributes to the global flags that select a cluster, a namespace or an identity."""

LOCAL = ("--cluster", "--state-dir")
CONFIG = ("--context", "--kubeconfig")
API = (*CONFIG, "--server", "--proxy-url", "--namespace", "--as", "--as-group", *LOCAL)
RUNTIME = (*LOCAL, "--runtime-endpoint")
STORE = (*LOCAL, "--endpoints")
RUNTIME_GROUPS = ("compose", "container", "cri", "image")
READ_BY: Mapping[str, Sequence[str]] = {
    **dict.fromkeys(("down", "leave", "recover", "upgrade", "backup", "trust", "lab", "demo", "enter"), LOCAL),
    **dict.fromkeys(("status", "doctor", "env", "metrics", "clusters", "test-cluster", "envtest"), LOCAL),
    **dict.fromkeys(("example", "kustomize", "completion", "options", "pytest-path", "setup"), LOCAL),
    **dict.fromkeys(("up", "join", *RUNTIME_GROUPS), RUNTIME),
    **dict.fromkeys(("store", "backup create"), STORE),
    **dict.fromkeys(("dev", "url"), (*API, "--runtime-endpoint")),
    "config": (*CONFIG, *LOCAL),
    "kind": (),
}
"""Maps commands to the global flags that they honor. Unlisted commands honor the API server flags."""

READING = {
    "": "get describe logs diff events explain wait why tree trace history top url proxy port-forward cluster-info "
    "api-resources api-versions version plugin learn status clusters doctor env metrics example kustomize completion "
    "options help envtest pytest-path __complete",
    "auth": "can-i whoami",
    "apply": "view-last-applied",
    "rollout": "status history",
    "config": "view current-context get-contexts get-clusters get-users",
    "token": "list",
    "compose": "ps ls logs port config convert",
    "container": "ps inspect logs port top stats diff events wait",
    "container network": "ls inspect",
    "container volume": "ls inspect",
    "container system": "df info version",
    "image": "ls inspect history referrers",
    "cri": "ps pods images inspect inspecti inspectp imagefsinfo stats statsp diff top tree logs events info version "
    "runtime-config metricdescs metricsp port-forward completion",
    "store": "get watch status",
    "store snapshot": "status",
    "kind": "get version",
    "lab": "list events",
}
"""The commands that change nothing, keyed by their parent group."""
HARMLESS = {
    "": "up upgrade create run expose autoscale ui config trust demo test-cluster setup",
    "backup": "create",
    "token": "create",
    "compose": "build pull",
    "container": "create export unpause context socket",
    "container network": "create connect",
    "container volume": "create",
    "image": "build pull from-host import load save login logout",
    "cri": "pull config",
    "store snapshot": "save",
    "kind": "create export load help",
    "lab": "up ui heal resume start",
}
"""The commands that change something, but destroy no data if they run against the wrong cluster."""
REMOVING = {
    "": "down leave recover delete",
    "backup": "restore",
    "compose": "down rm",
    "container": "prune",
    "container network": "prune",
    "container volume": "prune",
    "container system": "prune",
    "image": "prune",
    "store": "del",
    "store snapshot": "restore",
    "kind": "delete",
    "lab": "down",
}
"""The commands that can remove many things at once. A user may expect a flag such as ``-n`` to limit the damage."""
BULK_OPTIONS = ("every", "everything", "prune")
"""The parameter names of flags such as ``--all``, which make a command act on many objects at once."""


def flags_read_by(path: Sequence[str]) -> Sequence[str]:
    """Return the target flags that the command at ``path``, such as ``["image", "pull"]``, reads."""
    return READ_BY.get(" ".join(path), READ_BY.get(path[0], API))


def _is_listed(path: Sequence[str], table: Mapping[str, str]) -> bool:
    return any(name in table.get(" ".join(path[:depth]), "").split() for depth, name in enumerate(path))


def is_dangerous_to_ignore(flag: str, path: Sequence[str], values: Mapping[str, object]) -> bool:
    """Return whether the command could destroy something that the user did not mean if it ignored ``flag``."""
    if _is_listed(path, READING) or _is_listed(path, HARMLESS):
        return False
    selects_cluster = flag in (*CONFIG, *LOCAL, "--server")
    return selects_cluster or _is_listed(path, REMOVING) or any(values.get(name) for name in BULK_OPTIONS)


def check_target_flags(context: Context, values: Mapping[str, object]) -> None:
    """Raise UsageError, or warn, if a flag would have no effect. ``values`` are the command's own parameters."""
    path = context.command_path
    command = f"'ctl {' '.join(path)}'"
    given = {flag: vars(context)[name] for name, flag in FLAGS.items() if name in context.given_flags}
    read = flags_read_by(path)
    for flag, value in given.items():
        if not value or flag in read or (read and flag in CONFIG and _selects_local_cluster(context)):
            continue
        has_own_flag = flag.removeprefix("--") in values
        if not is_dangerous_to_ignore(flag, path, values):
            remedy = " here: write the flag in full, after the command" if has_own_flag else ""
            echo(f"Warning: {flag} has no effect on {command}{remedy}", err=True)
        elif has_own_flag:
            raise UsageError(f"{command} has its own {flag}: write the flag in full, after the command")
        else:
            selectors = " or ".join(read[:2]) or "its own flags, after the command"
            raise UsageError(f"{command} does not support {flag}: omit the flag, or select the target with {selectors}")
    if _is_listed(path, READING):
        return
    for conflict in _conflicts(context, given, values):
        # An empty state directory would mean the working directory, which even 'ctl up' must not fill.
        if not _is_listed(path, HARMLESS) or given.get("--state-dir") == "":
            raise UsageError(f"the target of {command} is ambiguous: {conflict}")
        echo(f"Warning: {conflict}", err=True)


def override_runtime_variable(context: Context) -> None:
    """If a flag selects a local cluster, unset ``$CONTAINER_RUNTIME_ENDPOINT`` unless it leads to one of its nodes.

    ``ctl env`` may have set the variable for another cluster. Unsetting it also protects child processes.
    """
    is_selected = "state_dir" in context.given_flags or "cluster_name" in context.given_flags
    if not is_selected and "--runtime-endpoint" in flags_read_by(context.command_path):
        is_selected = bool(context.config or context.context_name) and _selects_local_cluster(context)
    context.has_local_cluster_flag = is_selected
    if is_selected and os.environ.get(RUNTIME_VARIABLE) and not context.is_own_runtime(os.environ[RUNTIME_VARIABLE]):
        del os.environ[RUNTIME_VARIABLE]


def _conflicts(context: Context, given: Mapping[str, object], values: Mapping[str, object]) -> Iterator[str]:
    """Yield a message for each global flag that the command supports but that another setting overrides."""
    group = context.command_path[0]
    selects_runtime = group not in ("up", "join")  # for these, the flag is a setting of the cluster
    addresses = ("--server", "--endpoints", *(["--runtime-endpoint"] if selects_runtime else []))
    for flag in ("--state-dir", *addresses[1:]):
        if given.get(flag) == "":
            yield f"{flag} is empty. Give it a value, or omit it"
    overridden = [("--cluster", flag, given.get(flag)) for flag in addresses]
    crictl_endpoint = context.of_cri.get("runtime_endpoint")
    raw_path = values.get("raw")
    overridden += [
        ("--cluster", "--runtime-endpoint", crictl_endpoint),
        ("--runtime-endpoint", "a second one", crictl_endpoint not in (None, "", context.runtime_flag)),
        ("--namespace", "--all-namespaces", values.get("all_namespaces")),
        ("--namespace", "this path of --raw", raw_path and f"/namespaces/{context.namespace}/" not in f"{raw_path}/"),
        ("--context", "--current", values.get("current")),
    ]
    for flag, other, is_set in overridden:
        if given.get(flag) and is_set:
            yield f"{flag} has no effect with {other}. Omit one of them"
    if group == "undo" and context.namespace and not values["words"]:
        yield "--namespace has no effect without TYPE/NAME. Name the object, or omit the flag"

    local = next((flag for flag in LOCAL if flag in given), None)
    config = given.get("--kubeconfig")
    if local is None or not config or group == "config" or "--kubeconfig" not in flags_read_by(context.command_path):
        return
    # Comparing strings first saves the common case from importing the modules that read a config.
    is_own_file = config == f"{vars(context)['state_dir']}/config" and not context.context_name
    if not is_own_file and context.layout.settings.exists() and not _selects_local_cluster(context):
        yield f"{local} and --kubeconfig select different clusters. Omit one of them"


def _selects_local_cluster(context: Context) -> bool:
    """Return whether the selected kubeconfig context points to the cluster in the state directory.

    The CA certificates are compared, because a cluster on another host may have the same directory and address.
    """
    layout = context.layout
    is_own_file = context.config and context.config.absolute() in (layout.config, layout.kubeconfig)
    if is_own_file and not context.context_name:
        return True  # even before 'ctl up' has written it
    try:
        target = context.target()
        access = target.tls or target.login
        if access is None or access.ca is None:
            return False
        return access.ca.read_bytes().split() == layout.admin_tls().ca.read_bytes().split()
    except CtlError, OSError:
        return False
