"""The name under which the commands were called, and everything that depends on it."""

from knarr.ctl.lib.parsing.cli import Group, echo
from knarr.ctl.lib.parsing.parser import HelpRequested, UnknownCommand, UnknownOption, UsageError, read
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
    original = ""
    """Where to get the real program, which has the commands and flags that this one lacks."""
    accepts_password_flag = False
    """Whether ``login --password`` only warns that other users can read the password."""
    shows_all_events = False
    """Whether ``events`` also shows the events of images, networks and volumes by default."""
    manages_images_through_engine = False
    """Whether image commands use Docker's API, which has its events, rules and errors, instead of the runtime's."""
    prints_docker_summaries = False
    """Whether ``build``, ``info`` and ``version`` print on stdout what Docker does, which scripts parse."""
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
        page = help_page(self.root, path, self.sections, self.name)
        return page.partition("\n\nExamples:")[0] if self.original else page  # those are command lines of ctl

    def report(self, err: BaseException, words: Sequence[str]) -> int:
        """Print why the command line failed, and return the exit code."""
        if not (self.original and isinstance(err, UsageError) and isinstance(cause := err.__cause__, UsageError)):
            return errors.report(err)
        command = " ".join([self.name, *err.path])
        text = str(cause)
        if isinstance(cause, UnknownCommand | UnknownOption):  # ctl's hints would recommend commands of ctl
            is_flag = isinstance(cause, UnknownOption)
            problem = f"unknown flag: {cause.name}" if is_flag else f'unknown command "{cause.name}" for "{command}"'
            text = problem + "".join(text.partition("; did you mean")[1:]) + f"\n{self.install_advice}"
        return errors.report(UsageError(f"{text}\nSee '{command} --help' for usage."))

    @property
    def install_advice(self) -> str:
        """The sentence that follows an error about something that only the real program can do."""
        return f"This is knarr's built-in {self.name}. For what it lacks, install the real one: {self.original}"
