"""Keeps a command from acting on another target than the one that a global flag names.

Every command accepts all global flags, but reads only some, and one flag can override another. A command that may
delete or overwrite something refuses a flag that would have no effect. Only those in ``HARMLESS`` warn and continue, so
a new command refuses by default.
"""

from __future__ import annotations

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
    "namespace": "--namespace",
    "act_as": "--as",
    "act_as_groups": "--as-group",
    "state_dir": "--state-dir",
    "cluster_name": "--cluster",
    "runtime_flag": "--runtime-endpoint",
    "endpoints": "--endpoints",
}
"""The global flags that select a target or an identity, by their attribute of the context."""

LOCAL = ("--cluster", "--state-dir")
CONFIG = ("--context", "--kubeconfig")
API = (*CONFIG, "--server", "--namespace", "--as", "--as-group", *LOCAL)
RUNTIME = (*LOCAL, "--runtime-endpoint")
STORE = (*LOCAL, "--endpoints")
RUNTIME_GROUPS = ("compose", "container", "cri", "image")
READ_BY: Mapping[str, Sequence[str]] = {
    **dict.fromkeys(("down", "leave", "recover", "upgrade", "backup", "trust", "lab", "demo", "enter"), LOCAL),
    **dict.fromkeys(("status", "doctor", "env", "metrics", "clusters", "test-cluster", "envtest"), LOCAL),
    **dict.fromkeys(("example", "kustomize", "completion", "options", "pytest-path"), LOCAL),
    **dict.fromkeys(("up", "join", *RUNTIME_GROUPS), RUNTIME),
    **dict.fromkeys(("store", "backup create"), STORE),
    **dict.fromkeys(("dev", "url"), (*API, "--runtime-endpoint")),
    "config": (*CONFIG, *LOCAL),
    "kind": (),
}
"""The flags that a command or a group reads. All other commands read those of ``API``."""

HARMLESS = {
    "": "get describe logs diff events explain wait why tree trace history top url auth port-forward cluster-info "
    "api-resources api-versions version plugin learn status clusters doctor env metrics example kustomize completion "
    "options help envtest pytest-path __complete",
    "apply": "view-last-applied",
    "rollout": "status history",
    "config": "view current-context get-contexts get-clusters get-users",
    "token": "list",
    "compose": "ps ls logs port config convert",
    "container": "ps inspect logs port top stats diff events wait create run start",
    "container network": "ls inspect create",
    "container volume": "ls inspect create",
    "container system": "df info version",
    "image": "ls inspect history referrers",
    "cri": "ps pods images inspect inspecti inspectp imagefsinfo stats statsp diff top tree logs events info version "
    "runtime-config metricdescs metricsp port-forward completion",
    "store": "get watch status",
    "store snapshot": "status",
    "kind": "get version",
    "lab": "list events",
}
"""The commands and groups that neither delete nor overwrite, by their parent."""


def flags_read_by(path: Sequence[str]) -> Sequence[str]:
    """The flags of ``FLAGS`` that the command reads. Pure."""
    return READ_BY.get(" ".join(path), READ_BY.get(path[0], API))


def is_harmless(path: Sequence[str]) -> bool:
    """Whether the command is known to neither delete nor overwrite. Pure."""
    return any(name in HARMLESS.get(" ".join(path[:depth]), "").split() for depth, name in enumerate(path))


def check_target_flags(context: Context, values: Mapping[str, object]) -> None:
    """Raise UsageError, or warn, if a flag would have no effect. ``values`` are those of the command's parameters."""
    path = context.command_path
    command = f"'ctl {' '.join(path)}'"
    given = {flag: vars(context)[name] for name, flag in FLAGS.items() if name in context.given_flags}
    read = flags_read_by(path)
    for flag, value in given.items():
        if not value or flag in read or (read and flag in CONFIG and _selects_local_cluster(context)):
            continue
        if is_harmless(path):
            echo(f"Warning: {flag} has no effect on {command}", err=True)
            continue
        if flag.removeprefix("--") in values:
            raise UsageError(f"{command} has its own {flag}: write the flag in full, after the command")
        selectors = " or ".join(read[:2]) or "its own flags, after the command"
        raise UsageError(f"{command} does not support {flag}: omit the flag, or select the target with {selectors}")
    if not is_harmless(path):
        for conflict in _conflicts(context, given, values):
            raise UsageError(f"the target of {command} is ambiguous: {conflict}")


def _conflicts(context: Context, given: Mapping[str, object], values: Mapping[str, object]) -> Iterator[str]:
    """Describe each flag that the command reads, but that something else overrides."""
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
    has_config = context.config and group != "config"
    heeds_variable = group in (*RUNTIME_GROUPS, "dev") and not (context.runtime_flag or crictl_endpoint)
    has_variable = heeds_variable and os.environ.get(RUNTIME_VARIABLE)
    if local is None or not (has_config or has_variable) or not context.layout.settings.exists():
        return
    if has_config and not _selects_local_cluster(context):
        yield f"{local} and --kubeconfig select different clusters. Omit one of them"
    if has_variable and _has_other_runtime(context):
        yield f"{local} and ${RUNTIME_VARIABLE} select different clusters. Unset the variable, or omit the flag"


def _selects_local_cluster(context: Context) -> bool:
    """Whether the config file and the context lead to the cluster of the state directory.

    The CA is the proof, since a cluster on another host may have the same directory and address.
    """
    layout = context.layout
    if context.config in (layout.config, layout.kubeconfig) and not context.context_name:
        return True  # even before 'ctl up' has written it
    try:
        target = context.target()
        access = target.tls or target.login
        if access is None or access.ca is None:
            return False
        return access.ca.read_bytes().split() == layout.admin_tls().ca.read_bytes().split()
    except (CtlError, OSError):
        return False


def _has_other_runtime(context: Context) -> bool:
    """Whether crictl's variable names a runtime that is not part of the state directory's cluster."""
    endpoint = os.environ[RUNTIME_VARIABLE]
    socket = os.path.realpath(endpoint.removeprefix("unix://"))
    run = context.layout.run.resolve()
    is_inside = socket.startswith((f"{run}/", f"{context.layout.state_dir.resolve()}/"))
    return not is_inside and socket != os.path.realpath(run / "node.sock")
