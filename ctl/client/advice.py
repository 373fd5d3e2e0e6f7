"""Completes suggested commands, so that they act on the same cluster as the command that prints them."""

import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from knarr.ctl.client.config import configured_target
from knarr.ctl.client.config_source import source_of
from knarr.ctl.client.context import Context
from knarr.ctl.client.local_cluster import local_state_dir
from knarr.ctl.client.target_flags import FLAGS, LOCAL, RUNTIME, flags_read_by
from knarr.ctl.lib.errors import CtlError

_QUOTED = r"""'[^']*'|"[^"]*\""""
_INVOCATION = re.compile(rf"{_QUOTED}|(?:^|^eval \"\$\(|[|&] |\$\()ctl(?= (?P<verb>[\w-]+))")
"""Matches ``ctl`` at the start of a shell command. Quoted text is matched too, so that it is never searched."""
_repeated_flags: dict[str, list[str]] = {}
"""The flags that ``suggest`` adds. All threads of the running command share them."""


@contextmanager
def flags_repeated(context: Context) -> Iterator[None]:
    """Make ``suggest`` repeat the user's target flags, such as ``--state-dir``, during a local-only command."""
    _repeated_flags.update(_given_flags(context))
    _repeated_flags.pop("--namespace", None)
    try:
        yield
    finally:
        _repeated_flags.clear()


def suggest(command: str) -> str:
    """Add the user's target flags (see ``flags_repeated``), except ``-n``, to each ``ctl`` in a shell command line."""
    host_flags = {flag: words for flag, words in _repeated_flags.items() if flag in LOCAL}
    return _add_flags(command, _repeated_flags, host_flags)


def for_cluster(command: str, context: Context, keeps_user: bool = True) -> str:
    """Add the flags that select the current cluster to each ``ctl`` in a line of shell commands.

    A line without ``-n`` is assumed to target the namespace "default". ``--as`` is added only with ``keeps_user``.
    """
    flags = _given_flags(context)
    omitted = ["--namespace", "--runtime-endpoint", *(() if keeps_user else ("--as", "--as-group"))]
    flags = {flag: words for flag, words in flags.items() if flag not in omitted}
    host_flags = flags
    with suppress(CtlError, OSError, ValueError):  # --server needs no config
        has_namespace = re.search(r" -[nA]\b", re.sub(_QUOTED, "", command))
        if not has_namespace and configured_target(context).namespace != "default":
            flags["--namespace"] = ["-n", "default"]
        # Commands such as 'ctl status' ignore the kubeconfig, which may select another cluster of this host.
        state_dir = local_state_dir(context)
        if state_dir not in (None, context.layout.state_dir):
            host_flags = {"--state-dir": ["--state-dir", str(state_dir)]}
    return _add_flags(command, flags, host_flags)


def for_engine(command: str, context: Context) -> str:
    """Add the flags that select the current Docker engine to each ``ctl`` in a line of shell commands."""
    flags = {flag: words for flag, words in _given_flags(context).items() if flag in RUNTIME}
    return _add_flags(command, flags, flags)


def pinned_flags(context: Context) -> tuple[str, str]:
    """Return the flags that select the current cluster for API commands, and for commands such as ``ctl container``.

    They also name what the environment and the current context select, because these may differ in another terminal.
    """
    flags = {flag: words for flag, words in _given_flags(context).items() if flag not in ("--namespace", *RUNTIME)}
    state_dir = local_state_dir(context)
    with suppress(CtlError, OSError, ValueError):  # --server needs no config
        source = source_of(context)
        if source.files == (context.layout.config,):
            flags["--state-dir"] = ["--state-dir", str(context.layout.state_dir)]
        elif len(source.files) == 1:
            flags["--kubeconfig"] = ["--kubeconfig", str(source.files[0].absolute())]
        if source.has_context:
            flags["--context"] = ["--context", source.name]
    host_flags = ["--state-dir", str(state_dir)] if state_dir else []
    return " ".join(map(shlex.join, flags.values())), shlex.join(host_flags)


def why_command(target: str, namespace: str, context: Context) -> str:
    """Return the command that explains an object such as ``pod/web``, or a container such as ``container/db``."""
    command = f"ctl why {shlex.quote(target)}"
    if target.startswith("container/"):
        return for_engine(command, context)
    if namespace not in ("", "default"):
        command += f" -n {namespace}"
    return for_cluster(command, context)


def needs_other_host(command: str, context: Context) -> bool:
    """Return whether a suggested command must be run on the cluster's host, and this host is a different one."""
    verbs = [verb for verb in _INVOCATION.findall(command) if verb]
    return any(map(_acts_on_host, verbs)) and local_state_dir(context) is None


def _acts_on_host(verb: str) -> bool:
    return "--context" not in flags_read_by([verb])


def _given_flags(context: Context) -> dict[str, list[str]]:
    """Map each target flag that the user has given to its arguments, such as ``["--context", "dev"]``."""
    flags: dict[str, list[str]] = {}
    for name, flag in FLAGS.items():
        value = getattr(context, name) if name in context.given_flags else None
        if isinstance(value, Path):  # some commands are to be run in another directory
            value = str(value.absolute())
        if flag == "--proxy-url" and "@" in (value or ""):  # do not print a URL that contains a password
            continue
        for item in [value] if isinstance(value, str) else value or ():
            flags.setdefault(flag, []).extend((flag, item))
    return flags


def _add_flags(command: str, api_flags: Mapping[str, list[str]], host_flags: Mapping[str, list[str]]) -> str:
    def complete(match: re.Match[str]) -> str:
        verb = match["verb"]
        if not verb:
            return match[0]
        flags = host_flags if _acts_on_host(verb) else api_flags
        added = [shlex.join(words) for flag, words in flags.items() if flag in flags_read_by([verb])]
        return " ".join([match[0], *added])

    return _INVOCATION.sub(complete, command)
