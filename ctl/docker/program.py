"""The programs ``docker`` and ``docker-compose``, and how they differ from ctl's entrances to the same commands."""

import os
import sys

from knarr.ctl.docker.selection import REAL_CLIENT, DockerContext
from knarr.ctl.docker.tree import docker
from knarr.ctl.lib.parsing.cli import echo
from knarr.ctl.lib.parsing.parser import InvalidValue, UnknownCommand, UnknownOption, UsageError
from knarr.ctl.lib.parsing.program import Program
lazy from knarr.containers.docker_versions import DOCKER_VERSION
lazy from knarr.ctl.client.engine.errors import DaemonError
lazy from knarr.ctl.lib.parsing import docker_hints
lazy from knarr.ctl.local.state import named_clusters
lazy from knarr.ctl.local.state.nodes import nodes
lazy from knarr.installation.release import VERSION

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from knarr.ctl.lib.parsing.cli import Command

INVALID_FLAG_CODE = 125
NODE_COMMANDS = {"exec": ["name"], "port": ["name"], "inspect": ["names"], "cp": ["source", "target"]}
"""The commands that also work on a node of ``kind``, with the parameters that may name the node."""


class _Docker(Program):
    name = "docker"
    root = docker
    accepts_password_flag = True
    shows_all_events = True
    manages_images_through_engine = True
    prints_docker_summaries = True

    def run(self, words: Sequence[str], context_of: Callable[..., Any]) -> Any:
        if words[:1] in (["--version"], ["-v"]):
            return echo(f"Docker version {DOCKER_VERSION}, build {VERSION}")
        if words[:1] == ["help"]:
            words = [*words[1:], "--help"]
        return super().run(words, lambda **flags: DockerContext(words=words, **flags))

    def start(self, command: Command, context: DockerContext, values: dict[str, Any]) -> Any:
        context.select_engine()
        *groups, verb = context.command_path
        if verb in NODE_COMMANDS and groups in ([], ["container"]) and not context.other_engine:
            arguments = [values[name] for name in NODE_COMMANDS[verb]]
            if any(map(_is_node, arguments[0] if verb == "inspect" else arguments)):
                words = context.words[context.words.index(context.command_path[0]) :]
                # The wrapper is a program of its own, because it may have to enter the cluster's namespaces.
                argv = [sys.executable, "-P", "-m", "knarr.ctl.kind.docker_wrapper", "", *words]
                os.execve(sys.executable, argv, os.environ)
        return command.run(context, **values)

    def help_of(self, path: Sequence[str]) -> str:
        page = super().help_of(path).partition("\n\nExamples:")[0]  # those are command lines of ctl
        return page.replace("ctl container ", "docker ").replace("ctl image ", "docker image ")

    def report(self, err: BaseException, words: Sequence[str]) -> int:
        if isinstance(err, UsageError) and isinstance(err.__cause__, UsageError):
            return _report_usage(err.__cause__, err.path)
        if isinstance(err, DaemonError) and err.status:
            echo(f"Error response from daemon: {err}", err=True)
            return err.code or 1
        return super().report(err, words)


class _DockerCompose(_Docker):
    def run(self, words: Sequence[str], context_of: Callable[..., Any]) -> Any:
        """Run ``docker compose``. As in the original, leading flags that select the engine are passed to ``docker``."""
        if words[:1] in (["--version"], ["-v"]):
            words = ["version", *words[1:]]
        count = 0
        while count < len(words) and words[count].partition("=")[0] in ("-H", "--host", "--context", "--log-level"):
            count += 1 if "=" in words[count] else 2
        return super().run([*words[:count], "compose", *words[count:]], context_of)


DOCKER = _Docker()
DOCKER_COMPOSE = _DockerCompose()


def _is_node(argument: str) -> bool:
    """Return whether an argument such as ``NAME`` or ``NAME:PATH`` refers to a node of ``kind``."""
    name = argument.partition(":")[0]
    if "-control-plane" not in name and "-worker" not in name:  # reading the clusters takes long
        return False
    return any(node.name == name for cluster in named_clusters.find_all() for node in nodes(cluster.settings))


def _report_usage(err: UsageError, path: Sequence[str]) -> int:
    """Print what is wrong with a command line, and return the exit code that Docker has for it."""
    command = " ".join(["docker", *path])
    text = f"{command}: {err}"
    if isinstance(err, UnknownCommand):
        text = f"docker: unknown command: {command} {err.name}"
    elif isinstance(err, UnknownOption):
        text = f"unknown flag: {err.name}"
        if reason := docker_hints.for_flag(path, err.name):
            text += f" ({reason})"
    if isinstance(err, UnknownCommand | UnknownOption):
        plugin = f", with docker-{path[0]}-plugin" if path and path[0] in ("compose", "buildx") else ""
        text += f"\nThis is knarr's built-in client. For what it lacks, {REAL_CLIENT}{plugin}."
    echo(f"{text}\n\nRun '{command} --help' for more information", err=True)
    is_flag = isinstance(err, UnknownOption | InvalidValue)
    return INVALID_FLAG_CODE if is_flag and path[:1] != ["compose"] else 1
