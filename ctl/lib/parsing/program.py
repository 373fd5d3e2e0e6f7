"""The name under which the commands were called, and everything that depends on it."""

from knarr.ctl.lib.parsing.cli import Group, echo
from knarr.ctl.lib.parsing.parser import HelpRequested, read
lazy from knarr.ctl.lib import errors
lazy from knarr.ctl.lib.parsing.helptext import help_page

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from knarr.ctl.lib.parsing.cli import Command
    from knarr.ctl.lib.parsing.helptext import Sections


class Program:
    """An entrance to a tree of commands: ``ctl`` itself, or a program that it stands in for, such as ``docker``.

    A command is reached through several entrances, and never asks for the name of the one in use. Where they differ on
    purpose, this class has an attribute or a method with ctl's behavior, and the other program's subclass overrides it.
    Commands find the object as ``context.program``.
    """

    name = "ctl"
    root: Group
    """The tree of commands, with the global flags."""
    sections: Sections | None = None
    """The headings of the main help page. Without them, the commands are listed by name."""
    accepts_password_flag = False
    """Whether ``login --password`` only warns that other users can read the password."""
    shows_all_events = False
    """Whether ``events`` also shows the events of images, networks and volumes by default."""
    prints_docker_summaries = False
    """Whether commands such as ``pull``, ``build`` and ``info`` print on stdout what Docker does, which scripts parse."""
    follows_kubeconfig = False
    """Whether only kubectl's files select the cluster. ctl prefers its local cluster, so that it harms no other."""
    runs_replicas = True
    """Whether ``run`` creates a ReplicationController even if no flag asks for one."""
    reports_kubectl_version = False
    """Whether ``version`` prints the version of kubectl that is imitated, instead of knarr's."""

    def run(self, words: Sequence[str], context_of: Callable[..., Any]) -> Any:
        """Run a command line, and return the command's result. Errors propagate to the caller."""
        try:
            command, context, values = read(self.root, words, context_of, self.name)
            context.program = self
            return self.start(command, context, values)
        except HelpRequested as request:
            return echo(self.help_of(request.path))

    def start(self, command: Command, context: Any, values: dict[str, Any]) -> Any:
        """Run a command whose line has been parsed. This is the place to select its cluster or engine."""
        return command.run(context, **values)

    def help_of(self, path: Sequence[str]) -> str:
        """Return the help page of the command at ``path``, such as ``["image", "ls"]``."""
        return help_page(self.root, path, self.sections, self.name)

    def report(self, err: BaseException, words: Sequence[str]) -> int:
        """Print why the command line failed, and return the exit code."""
        return errors.report(err)
