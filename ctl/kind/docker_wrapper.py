"""A wrapper for the docker CLI that makes knarr's nodes look like kind's node containers.

``ctl env --kind`` puts it on the PATH, and it runs as ``python -m knarr.ctl.kind.docker_wrapper DOCKER
ARG...``. The wrapper handles ``exec``, ``cp``, ``inspect``, ``port`` and ``ps`` for nodes, and passes commands for real
containers to the program DOCKER.
"""

import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import NoReturn

from knarr.containers.kind import NETWORK, REAL_KIND
from knarr.ctl.kind import node_audit, node_programs
from knarr.ctl.kind.node_shell import find_node, run_on_node
from knarr.ctl.lib.errors import CtlError, report
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.rootless.isolation import require_namespaces
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.kind_network import engine_of
from knarr.ctl.local.state.nodes import Node, nodes
lazy from knarr.ctl.kind import node_containers

WITH_VALUE = ("-e", "--env", "-w", "--workdir", "-u", "--user", "--env-file", "--detach-keys")
SUPPORTED = {"i", "interactive", "t", "tty", "privileged", "e", "env", "w", "workdir", "u", "user"}


@dataclass
class Exec:
    """A parsed ``docker exec`` command line. ``options`` holds (name, value) pairs, without leading dashes."""

    options: list[tuple[str, str]] = field(default_factory=list)
    container: str = ""
    argv: Sequence[str] = ()

    def values(self, *names: str) -> list[str]:
        """Return all values that were given for the options with these names."""
        return [value for name, value in self.options if name in names]


def parse_exec(words: Sequence[str]) -> Exec:
    """Parse the arguments of ``docker exec``."""
    result = Exec()
    rest = list(words)
    while rest and rest[0].startswith("-") and rest[0] != "--":
        word = rest.pop(0)
        if word.startswith("--"):
            name, has_value, value = word.partition("=")
            if name in WITH_VALUE and not has_value and rest:
                value = rest.pop(0)
            result.options.append((name[2:], value))
            continue
        for position, letter in enumerate(word[1:], 2):
            if f"-{letter}" in WITH_VALUE:
                value = word[position:].removeprefix("=")
                if not value and rest:
                    value = rest.pop(0)
                result.options.append((letter, value))
                break
            result.options.append((letter, ""))
    rest = rest[1:] if rest[:1] == ["--"] else rest
    result.container = rest[0] if rest else ""
    result.argv = rest[1:]
    return result


def run(docker: str, words: Sequence[str]) -> int:
    """Run a docker command line, and return its exit code. Raises CtlError, OSError."""
    command, *arguments = (words[1:] if words[0] == "container" else words) or [""]
    if command == "exec":
        request = parse_exec(arguments)
        if found := find_node(request.container):
            return _exec(*found, request)
    elif command == "cp":
        paths = [word for word in arguments if word == "-" or not word.startswith("-")]
        for path in paths:
            if len(paths) == 2 and ":" in path and (found := find_node(path.partition(":")[0])):
                return _copy(*found, paths, follows_links=bool({"-L", "--follow-link"} & {*arguments}))
    elif command in ("run", "create"):
        words = [*words[: len(words) - len(arguments)], *_network_flags(arguments), *arguments]
    elif command in ("ps", "ls", "list"):
        if node_containers.print_list(arguments):
            return 0
    elif found := next(filter(None, map(find_node, arguments)), None):
        if command == "inspect":
            return node_containers.inspect(arguments)
        if command == "port":
            return node_containers.print_ports(*found, arguments[1:])
        if words[:2] == ["network", "connect"] and NETWORK in arguments:
            return 0
        node_audit.refuse(*found, _not_a_container(*found))
    _run_docker(docker, words)


def _network_flags(arguments: Sequence[str]) -> list[str]:
    """Return ``--add-host`` flags that let a container on the ``kind`` network resolve node names. Raises CtlError.

    knarr's own engine needs no flags, because it resolves the names itself.
    """
    words = [part for word in arguments for part in word.split("=", 1)]
    networks = [value for flag, value in pairwise(words) if flag in ("--net", "--network")]
    for network in networks:
        if network.startswith("container:") and (found := find_node(network.removeprefix("container:"))):
            node_audit.refuse(*found, _not_a_container(*found))
    flags = []
    for cluster in named_clusters.find_all() if NETWORK in networks else ():
        if cluster.lacking:
            _report_unreachable(cluster, " ".join(arguments))
        elif engine_of(cluster) is None:
            flags += [f"--add-host={node.name}:{node.ip}" for node in nodes(cluster.settings)]
    return flags


def _report_unreachable(cluster: LocalCluster, command_line: str) -> None:
    """Tell the user that a new container cannot reach the nodes of a cluster without root or namespaces."""
    lacking = cluster.lacking
    text = f"without {lacking}, a container cannot reach the nodes of the cluster {cluster.settings.cluster_name}"
    # Warn only if the command mentions a node. Most containers here are registries, which need not reach a node.
    named = [node for node in nodes(cluster.settings) if node.name in command_line or node.ip in command_line]
    if named:
        node_audit.report(cluster, named[0], [text])
    else:
        cli.echo(f"Note: {text}", err=True)


def _run_docker(docker: str, words: Sequence[str]) -> NoReturn:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and docker would inherit that
    os.execve(docker, [docker, *words], os.environ)


def _not_a_container(cluster: LocalCluster, node: Node) -> str:
    name = cluster.settings.cluster_name
    return (
        f"{node.name} is a node of knarr, and not a container. Its address is {node.ip}; "
        f"'ctl --cluster {name} status', 'down' and 'up' show, stop and start its cluster"
    )


def _exec(cluster: LocalCluster, node: Node, request: Exec) -> int:
    if unsupported := [name for name, _ in request.options if name not in SUPPORTED]:
        raise CtlError(f"'docker exec' on a node of knarr does not support the option {unsupported[0]}.\n{REAL_KIND}")
    if not {*request.values("u", "user")} <= {"root", "0", "0:0", "root:root"}:
        raise CtlError(f"'docker exec' on a node of knarr runs commands only as root.\n{REAL_KIND}")
    if not request.argv:
        raise CtlError("'docker exec' requires at least 2 arguments: a node and a command")
    if request.argv[0] == "crictl":
        return node_programs.run_ctl(cluster, node, "cri", *request.argv[1:])
    if request.argv[0] == "ctr":
        return node_programs.run_ctr(cluster, node, request.argv[1:])
    require_namespaces(cluster.layout, "a command on a node")
    variables = {}
    for name, has_value, value in (text.partition("=") for text in request.values("e", "env")):
        if has_value or name in os.environ:
            variables[name] = value if has_value else os.environ[name]
    directory = ["/", *request.values("w", "workdir")][-1]
    reads_input = bool(request.values("i", "interactive"))
    with inside(cluster.layout, "docker exec"):
        node_programs.install_systemctl(cluster, node)
        audit = node_audit.Audit(cluster, node)
        variables |= audit.variables
        code = run_on_node(
            cluster, node, request.argv, variables=variables, directory=directory, reads_input=reads_input
        )
        audit.finish(request.argv, code)
        node_programs.restart_requested_units(cluster, node)
    return code


def _copy(cluster: LocalCluster, node: Node, paths: Sequence[str], follows_links: bool) -> int:
    """Emulate ``docker cp`` between the host and a node, and return the exit code."""
    prefix = f"{node.name}:"
    is_upload = paths[1].startswith(prefix)
    local, remote = paths if is_upload else reversed(paths)
    if local == "-" or local.startswith(prefix):
        raise CtlError("'docker cp' for a node of knarr needs a path on this host: for a stream, use 'docker exec'")
    remote = "/" + remote.removeprefix(prefix).lstrip("/")
    path = Path(local).resolve() if follows_links or not is_upload else Path(os.path.abspath(local))  # noqa: PTH100
    suffix = next((ending for ending in ("/.", "/") if local.endswith(ending)), "")
    if local == ".":
        suffix = "/."
    operands = [f"{{shared}}/{path.name}{suffix}", remote]
    # cp -R treats existing destinations, and sources that end in "/.", just as docker cp does.
    flags = ["-R", "-H" if follows_links else "-P", "--preserve=mode,timestamps", "--"]
    argv = ["cp", *flags, *(operands if is_upload else reversed(operands))]
    with inside(cluster.layout, "docker cp"):
        audit = node_audit.Audit(cluster, node)
        code = run_on_node(cluster, node, argv, shared=path.parent)
        audit.finish(["cp", remote], code)
    return code


def main() -> None:
    """Entry point."""
    try:
        code = run(sys.argv[1], sys.argv[2:])
    except BaseException as err:  # top level: every failure becomes one line and an exit code
        code = report(err)
    sys.exit(code)


if __name__ == "__main__":
    main()
