"""The program ``kubectl``: its tree of commands, and how it differs from ``ctl``."""

import os
lazy import re
lazy import shlex
lazy from copy import copy

from knarr.ctl import kubectl
from knarr.ctl.lib.defaults import STARTED
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing.cli import Command, Group, at_least, echo, option
from knarr.ctl.lib.parsing.parser import UnknownCommand, UsageError
from knarr.ctl.lib.parsing.program import Program
lazy from knarr.control.api import errors
lazy from knarr.ctl.client.config_source import is_served_at, marked_state_dir, source_of
lazy from knarr.ctl.kubectl.plugins import exec_plugin, find_plugin

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from knarr.ctl.client.context import Context

SECTIONS = {
    **kubectl.SECTIONS,
    "Other commands": {
        "version": ("knarr.ctl.kubectl.version:version", "Print the versions of the client and of the server"),
        "options": ("knarr.ctl.client.help:options", "List the options that all commands accept"),
        "help": ("knarr.ctl.client.help:help_", "Show the help of a command"),
    },
}
FLAGS = (
    option("--kubeconfig", "config", metavar="FILE", help="The kubeconfig file [$KUBECONFIG, else ~/.kube/config]."),
    *kubectl.FLAGS,
    option("-v", "--v", "verbosity", type=at_least(0), metavar="N", help="From 6, log the kubeconfig and the server."),
)
KNARR_COMMANDS = {"config": "add-user", "create": "ingressclass"}
"""The subcommand that ctl adds to each of these groups, and that the real kubectl does not have."""


class _Root(Group):
    def find(self, name: str) -> Command | Group | None:
        command = super().find(name)
        if isinstance(command, Group) and name in KNARR_COMMANDS:
            commands = {key: value for key, value in command.commands.items() if key != KNARR_COMMANDS[name]}
            command = copy(command)
            command.commands = commands
        return command


class _Kubectl(Program):
    name = "kubectl"
    root = _Root(
        "kubectl controls a Kubernetes cluster.",
        {name: location for commands in SECTIONS.values() for name, (location, _) in commands.items()},
        parameters=FLAGS,
    )
    sections = SECTIONS
    original = "https://kubernetes.io/docs/tasks/tools/#kubectl"
    follows_kubeconfig = True
    runs_replicas = False
    reports_kubectl_version = True

    def run(self, words: Sequence[str], context_of: Callable[..., Any]) -> Any:
        try:
            return super().run(words, context_of)
        except UsageError as err:
            if isinstance(err.__cause__, UnknownCommand) and not err.path and (plugin := find_plugin(words)):
                exec_plugin(plugin, selects_local_cluster=False)
            raise

    def start(self, command: Command, context: Context, values: dict[str, Any]) -> Any:
        if (vars(context).pop("verbosity") or 0) >= 6 and context.command_path[0] != "config":
            echo(f"Config loaded from file: {':'.join(map(str, source_of(context).files))}", err=True)
            echo(f"Context {source_of(context).name}, server {context.target().server}", err=True)
        try:
            return command.run(context, **values)
        except errors.Unavailable as err:
            # ctl's usual advice is about the default cluster, which need not be the one of this context.
            echo(f"Unable to connect to the server: {err}\n{_remedy(context)}", err=True)
            raise Failure(1) from err

    def help_of(self, path: Sequence[str]) -> str:
        return re.sub(rf"\bctl(?=\s+(?:{'|'.join(self.root.commands)})\b)", self.name, super().help_of(path))


KUBECTL = _Kubectl()


def _remedy(context: Context) -> str:
    """Return advice for a cluster that does not respond."""
    directory = "" if context.server else marked_state_dir(source_of(context))
    if not directory or not is_served_at(directory, source_of(context).cluster.get("server")):
        return "Check the cluster's address in the kubeconfig, and the network."
    ctl = f"ctl --state-dir {shlex.quote(directory)}"
    if os.access(f"{directory}/{STARTED}", os.F_OK):
        return f"To see what is running, run: {ctl} status"
    return f"The cluster was stopped. To start it, run: {ctl} up"
