"""The ``ctl`` command: a table of all commands, which are imported when they are used, and the global flags.

Exit codes: 0 for success; 1 for every error, including an invalid flag, like kubectl; 130 after Ctrl-C. ``ctl exec``
and ``ctl run --rm`` exit with the code of the command that they ran.
"""

import os
import sys

from knarr.ctl import kubectl
from knarr.ctl.client import warm
from knarr.ctl.client.context import Context
from knarr.ctl.lib import defaults
from knarr.ctl.lib.interrupts import keep_interrupts
from knarr.ctl.lib.parsing.cli import Command, Group, echo, load, option
from knarr.ctl.lib.parsing.parser import UsageError
from knarr.ctl.lib.parsing.program import Program
from knarr.installation import imports
lazy from knarr.ctl.client.target_flags import check_target_flags, override_runtime_variable
lazy from knarr.ctl.kubectl.plugins import exec_plugin, find_plugin
lazy from knarr.ctl.lib.errors import CtlError
lazy from knarr.ctl.lib.parsing.cluster_hints import advice_after_failure
lazy from knarr.ctl.local.state import unfinished
lazy from knarr.ctl.local.state.named_clusters import state_dir_of
lazy from knarr.installation.portable import needs_linux
lazy from knarr.installation.release import release

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

SECTIONS = {
    "Start": {
        "setup": ("knarr.ctl.setup.command:setup", "Provide docker, kubectl, kind and minikube for your scripts"),
        "up": ("knarr.ctl.admin.up:up", "Start the cluster, or any of its components that are stopped"),
        "ui": ("knarr.ctl.ui.command:ui", "Open the web UI, or show a cluster overview in the terminal"),
        "why": ("knarr.ctl.insight.why:why", "Explain the state of an object, or why a request is denied"),
        "down": ("knarr.ctl.admin.down:down", "Stop the cluster, and remove its network, mounts and cgroups"),
    },
    "Develop": {
        "dev": ("knarr.ctl.dev.command:dev", "Build and deploy an app, and update it when you save a file"),
        "url": ("knarr.ctl.url.command:url", "Print a URL of a route, Service or container for this shell"),
    },
    "Docker": {
        "compose": ("knarr.ctl.docker.compose.group:compose", "Run the services of a compose.yaml, or convert them"),
        "container": ("knarr.ctl.docker.tree:ctl_container", "Run containers on this node, with docker's commands"),
        "image": ("knarr.ctl.docker.tree:ctl_image", "Build, pull, push and inspect images"),
    },
    **{f"kubectl: {title.lower()}": commands for title, commands in kubectl.SECTIONS.items()},
    "Test": {
        "kind": ("knarr.ctl.kind.commands:kind", "Create and delete named clusters, with kind's commands"),
        "test-cluster": ("knarr.ctl.testkit.command:test_cluster", "Run a test suite with a temporary cluster"),
        "test-fault": ("knarr.ctl.testkit.faults.command:test_fault", "Run an operator, and make its writes fail"),
        "envtest": ("knarr.ctl.envtest.command:envtest", "Print a directory of executables for Go's envtest"),
        "pytest-path": ("knarr.ctl.testkit.other_environment:pytest_path", "Print a directory with pytest's fixtures"),
    },
    "Diagnose": {
        "status": ("knarr.ctl.admin.status:status", "Show the health, uptime and memory of all components"),
        "clusters": ("knarr.ctl.admin.clusters:clusters", "List the default cluster and the named ones"),
        "doctor": ("knarr.ctl.admin.doctor:doctor", "Check whether this host can run a cluster"),
        "tree": ("knarr.ctl.insight.tree:tree", "Show what an object owns, or the path of a request to a pod"),
        "trace": ("knarr.ctl.insight.trace:trace", "Show a timeline of what all components did for a pod"),
        "history": ("knarr.ctl.insight.history:history", "Show who changed what, and when"),
        "undo": ("knarr.ctl.insight.undo:undo", "Revert the last change"),
        "metrics": ("knarr.ctl.metrics.command:metrics", "Print the metrics of all components, or set up Prometheus"),
        "intercept": ("knarr.ctl.intercept.command:intercept", "Run a program of this host in a workload's place"),
        "enter": ("knarr.ctl.admin.enter:enter", "Run a command in the network of a rootless cluster"),
        "cri": ("knarr.ctl.crictl.commands:cri", "Inspect and control the runtime, with crictl's commands"),
        "store": ("knarr.ctl.admin.store:store", "Read and write the etcd store"),
    },
    "Several hosts": {
        "token": ("knarr.ctl.admin.token:token", "Manage the tokens with which other hosts join the cluster"),
        "join": ("knarr.ctl.admin.join:join", "Join this host to a cluster, as a node or control plane"),
        "leave": ("knarr.ctl.admin.leave:leave", "Remove this host from its cluster"),
        "recover": ("knarr.ctl.admin.recover:recover", "Make this host the only control plane, after a loss or leak"),
        "lab": ("knarr.ctl.lab.commands:lab", "Simulate several hosts, and partition, kill or pause them"),
    },
    "Learn": {
        "demo": ("knarr.ctl.demo:demo", "Run the demo, from a Dockerfile to a self-healing service"),
        "learn": ("knarr.ctl.learn.learn:learn", "Check your solutions to the tasks of the lessons"),
        "example": ("knarr.ctl.learn.example:example", "Print the path of an example that is installed with knarr"),
    },
    "Set up and maintain": {
        "env": ("knarr.ctl.env:env", "Print the endpoints as environment variables for other tools"),
        "completion": ("knarr.ctl.client.completion:completion", "Print the shell's completion script"),
        "trust": ("knarr.ctl.admin.trust:trust", "Let browsers and this host trust the local HTTPS names"),
        "backup": ("knarr.ctl.admin.backup:backup", "Save the whole cluster to a file, or restore it from one"),
        "upgrade": ("knarr.ctl.admin.upgrade:upgrade", "Restart this host's components with the installed version"),
        "version": ("knarr.ctl.kubectl.version:version", "Print the versions of ctl and of the server"),
        "options": ("knarr.ctl.client.help:options", "List the options that all commands accept"),
        "help": ("knarr.ctl.client.help:help_", "Show the help of a command"),
    },
}
"""All commands, grouped by their heading in ``ctl --help``, each with its import path and a summary.

Put the most common commands first. Commands are imported lazily, because importing them all would make ``ctl --help``
eight times slower.
"""

# fmt: off
HOST_COMMANDS = {
    "up", "down", "join", "status", "upgrade", "recover", "backup", "metrics", "enter", "doctor", "env", "example",
    "demo", "lab", "kustomize", "cri", "container", "compose", "image", "store", "completion", "options",
    "envtest", "test-cluster", "pytest-path", "trust", "kind", "clusters", "setup",
}
# fmt: on
"""The commands that act on this host, regardless of the selected kubeconfig context."""
PORTABLE_HOST_COMMANDS = {
    "example",
    "kustomize",
    "store",
    "completion",
    "options",
    "envtest",
    "test-cluster",
    "pytest-path",
}
LINUX_COMMANDS = (HOST_COMMANDS - PORTABLE_HOST_COMMANDS) | {"leave", "dev", "intercept"}
"""The commands that run or manage containers on this host."""
QUIET_COMMANDS = (PORTABLE_HOST_COMMANDS - {"store"}) | {"__complete", "help", "kind"}
"""The commands that do not depend on the local cluster, and so print no warnings about it."""
# fmt: off
EAGER_COMMANDS = {
    "dev", "intercept", "ui", "demo", "lab", "test-cluster", "test-fault", "port-forward", "proxy",
    "up", "down", "status", "join", "leave", "upgrade", "recover", "backup", "enter", "kind", "config", "setup",
}
# fmt: on
"""The commands whose plain imports are not made lazy, because a module could be gone or unreadable when they need it.

Those in the first line run for a long time. The others may enter a cluster's namespaces, or act as the user of sudo.
"""

FLAGS = (
    option("--config", "--kubeconfig", metavar="FILE", help="The config file, in the format of a kubeconfig."),
    *kubectl.FLAGS,
    option(
        "--state-dir",
        envvar="KNARR_STATE_DIR",
        metavar="DIR",
        help="Directory of the cluster of 'ctl up' [$KNARR_STATE_DIR, else /var/lib/knarr or ~/.local/share/knarr].",
    ),
    option("--cluster", "cluster_name", metavar="NAME", help="Select a local cluster by name; see 'ctl clusters'."),
    option(
        "--runtime-endpoint",
        "-r",
        "runtime_flag",
        metavar="URL",
        help="The CRI socket, unix:///path [$CONTAINER_RUNTIME_ENDPOINT, else the state directory's].",
    ),
    option("--endpoints", metavar="URLS", help="The store's client URLs, comma separated."),
)


class _Root(Group):
    def find(self, name: str) -> Command | Group | None:
        """Look up a top-level command. Raises CtlError if the command needs Linux and this is another system."""
        if name in LINUX_COMMANDS and sys.platform != "linux":
            raise CtlError(needs_linux(f"'ctl {name}'"))
        return super().find(name)


ROOT = _Root(
    "Run Kubernetes and Docker on this host, with or without root.",
    {
        **{name: location for commands in SECTIONS.values() for name, (location, _) in commands.items()},
        "__complete": "knarr.ctl.complete:complete",  # called by the completion scripts
    },
    parameters=FLAGS,
)


class _Ctl(Program):
    root = ROOT
    sections = SECTIONS

    def run(self, words: Sequence[str], context_of: Callable[..., Any]) -> Any:
        if "--version" in words[:1]:
            return echo(f"ctl version {release()} (knarr)")
        try:
            return super().run(words, context_of)
        except UsageError:
            if words[0].startswith("-") or ROOT.find(words[0]):
                raise
            if not (plugin := find_plugin(words)):
                raise
            return exec_plugin(plugin)

    def start(self, command: Command, context: Context, values: dict[str, Any]) -> Any:
        if context.cluster_name is not None:
            _select_cluster(context, context.cluster_name)
        if context.given_flags:
            check_target_flags(context, values)
            override_runtime_variable(context)
        _warn_of_interruptions(context)
        return command.run(context, **values)

    def report(self, err: BaseException, words: Sequence[str]) -> int:
        code = super().report(err, words)
        if hint := advice_after_failure(words):  # the command line means something else in minikube or kind
            echo(f"Hint: {hint}", err=True)
        return code


CTL = _Ctl()
PROGRAMS = {
    "docker": "knarr.ctl.docker.program:DOCKER",
    "docker-compose": "knarr.ctl.docker.program:DOCKER_COMPOSE",
    "kubectl": "knarr.ctl.kubectl.program:KUBECTL",
    "kind": "knarr.ctl.kind.program:KIND",
    "minikube": "knarr.ctl.minikube.program:MINIKUBE",
}
"""The programs that ctl can stand in for, under their own names."""


def run(words: Sequence[str]) -> Any:
    """Run a command line of ctl, and return the command's result. Errors propagate to the caller."""
    return CTL.run(words, Context)


def _select_cluster(context: Context, name: str) -> None:
    """Point the context at the state directory of the cluster called ``name``. Raises CtlError."""
    if "state_dir" in context.given_flags:
        raise UsageError("--cluster and --state-dir both select a cluster: omit one of them")
    context.state_dir = state_dir_of(name)
    os.environ.pop("KNARR_STATE_DIR", None)  # 'ctl env' may have set it for another cluster


def _warn_of_interruptions(context: Context) -> None:
    """Report the commands that were interrupted while they changed the local cluster."""
    state_dir = vars(context).get("state_dir") or defaults.STATE_DIR  # as a string: pathlib takes longer to load
    if os.access(f"{state_dir}/{defaults.UNFINISHED}", os.F_OK) and context.command_path[0] not in QUIET_COMMANDS:
        for warning in unfinished.warnings(context.layout.state_dir):
            echo(warning, err=True)


def help_of(path: Sequence[str]) -> str:
    """Return the help page of the command at ``path``, such as ``["image", "ls"]``."""
    return CTL.help_of(path)


def main(name: str = "ctl") -> None:
    """Entry point of the console script, and of the scripts that stand in for the ``PROGRAMS``.

    It exits without the interpreter's shutdown, which takes a fifth of a command's time. Everything is closed by then.
    """
    _occupy_closed_streams()
    words = _utf8_arguments()
    imports.fail_after_upgrade()
    __import__("knarr.formats.limits")  # it raises the recursion limit, which a lazy import could do too late
    enters_namespaces = name in ("kind", "minikube")
    if name.startswith("docker") or not (enters_namespaces or _is_eager(words)):
        imports.make_all_lazy()
    if name != "ctl":
        os._exit(exit_code_of(words, program=load(PROGRAMS[name])))
    os._exit(exit_code_of(words, warm.directory_for(words, ROOT.commands)))


def _occupy_closed_streams() -> None:
    """Keep a connection from getting the number of a closed standard stream, to which C code may still write."""
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if stream is None:
            os.open(os.devnull, os.O_RDWR)  # it gets the lowest free number


def _is_eager(words: Sequence[str]) -> bool:
    """Return whether the command may be one of ``EAGER_COMMANDS``. The words have not been parsed yet."""
    may_be_value = False
    for word in words:
        if word in EAGER_COMMANDS:
            return word != "dev" or "--dry-run" not in words
        if word in ROOT.commands and not may_be_value:
            break
        may_be_value = word.startswith("-") and "=" not in word
    return False


def exit_code_of(words: Sequence[str], warm_directory: str = "", program: Program = CTL) -> int:
    """Run a command line, print any error, and return the exit code.

    If ``warm_directory`` is set, first try to run the command in the preloaded background process found there.
    """
    keep_interrupts()
    try:
        code = warm.run(warm_directory, words) if warm_directory else None
        if code is None:
            code = program.run(words, Context)
        _flush()
    except BaseException as err:  # top level: every failure becomes one line and an exit code
        code = program.report(err, words)
    try:
        _flush()
    except OSError:  # reported already
        pass
    return code if isinstance(code, int) else 0


def _utf8_arguments() -> list[str]:
    """Return the arguments decoded as UTF-8, and switch the output to UTF-8. Like kubectl, ctl ignores the locale."""
    for stream in (sys.stdout, sys.stderr):
        if stream is not None and stream.encoding != "utf-8":
            stream.reconfigure(encoding="utf-8")  # type: ignore[union-attr]
    if sys.getfilesystemencoding() == "utf-8":
        return sys.argv[1:]
    return [os.fsencode(word).decode(errors="surrogateescape") for word in sys.argv[1:]]


def _flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:  # the parent process had closed it
            stream.flush()
