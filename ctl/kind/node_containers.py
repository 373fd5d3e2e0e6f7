"""Describes nodes as containers in ``docker inspect``, ``port`` and ``ps``, where kind's Go library looks for nodes."""

import json
import re
from argparse import ArgumentParser
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from knarr.containers.kind import NETWORK, REAL_KIND
from knarr.control.api.cluster.nodes import CONTROL_PLANE
from knarr.ctl.kind.node_audit import report
from knarr.ctl.kind.node_image import image_of
from knarr.ctl.kind.node_shell import find_node
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.formats.patterns import PatternError, search
lazy from knarr.ctl.kind.node_process import pid_of
lazy from knarr.ctl.lib.printing.docker_format import format_rows
lazy from knarr.ctl.lib.printing.go_template import render
lazy from knarr.ctl.lib.printing.go_values import Fields

CLUSTER_LABEL = "io.x-k8s.kind.cluster"
ROLE_LABEL = "io.x-k8s.kind.role"
COLUMNS = {"ID": "CONTAINER ID", "Status": "STATUS", "Names": "NAMES"}


def describe(cluster: LocalCluster, node: Node) -> dict[str, Any]:
    """Describe a node in the format of ``docker inspect``, using the node's name as the container ID."""
    settings = cluster.settings
    spec = settings.spec_of(node.number)
    role = "control-plane" if CONTROL_PLANE in dict(spec.labels) else "worker"
    ports: dict[str, list[dict[str, str]]] = {}
    if node.number == 1:
        ports["6443/tcp"] = [{"HostIp": "127.0.0.1", "HostPort": str(settings.port("rest"))}]
    for port in spec.ports:
        binding = {"HostIp": port.address, "HostPort": str(port.host_port)}
        ports.setdefault(f"{port.node_port}/{port.protocol.lower()}", []).append(binding)
    is_running = node.files(cluster.layout).host_netns.exists()
    labels = {CLUSTER_LABEL: settings.cluster_name, ROLE_LABEL: role}
    network = {"IPAddress": node.ip, "Gateway": node.listen_ip, "GlobalIPv6Address": ""}
    return {
        "Id": node.name,
        "Name": f"/{node.name}",
        "State": {"Status": "running" if is_running else "exited", "Running": is_running},
        "Config": {"Hostname": node.name, "Image": image_of(cluster, node), "Labels": labels},
        "NetworkSettings": {"Ports": ports, "Networks": {NETWORK: network}},
    }


def inspect(arguments: Sequence[str]) -> int:
    """Emulate ``docker inspect`` for nodes, and return the exit code. Raises CtlError."""
    parser = ArgumentParser("docker inspect")
    parser.add_argument("-f", "--format", default="")
    parser.add_argument("--type")
    parser.add_argument("names", nargs="+")
    options = parser.parse_intermixed_args(arguments)
    documents = []
    for name in options.names:
        found = find_node(name)
        if found is None:
            raise CtlError(f"{name} is not a node of knarr: inspect it with a command of its own")
        documents.append(_inspect_node(*found, options.format))
    if options.format in ("", "json"):
        cli.echo(json.dumps(documents, indent=4))
        return 0
    for document in documents:
        labels = document["Config"]["Labels"] = Fields(document["Config"]["Labels"])
        labels.zero = ""
        try:
            cli.echo(render(options.format, document), raw=True)
        except CtlError as err:
            raise CtlError(f"{err}\nA node of knarr has only some fields of a container. {REAL_KIND}") from err
    return 0


def _inspect_node(cluster: LocalCluster, node: Node, template: str) -> dict[str, Any]:
    document = describe(cluster, node)
    prints_all = template in ("", "json")
    if prints_all or re.search(r"Pid|\.(State)?\s*[}|)]", template):
        document["State"]["Pid"] = pid_of(cluster, node)
    lacking = cluster.lacking
    if lacking and (prints_all or "IPAddress" in template):
        limit = f"without {lacking}, only the cluster's own pods reach it"
        report(cluster, node, [f"the script has read the address of {node.name}, but {limit}"])
    return document


def print_ports(cluster: LocalCluster, node: Node, arguments: Sequence[str]) -> int:
    """Emulate ``docker port`` for a node, and return the exit code. Raises CtlError."""
    ports = describe(cluster, node)["NetworkSettings"]["Ports"]
    if arguments:
        requested = arguments[0] if "/" in arguments[0] else f"{arguments[0]}/tcp"
        if requested not in ports:
            raise CtlError(f"no public port '{arguments[0]}' published for {node.name}")
        ports = {requested: ports[requested]}
    for port, bindings in ports.items():
        prefix = "" if arguments else f"{port} -> "
        for binding in bindings:
            cli.echo(f"{prefix}{binding['HostIp']}:{binding['HostPort']}")
    return 0


def print_list(arguments: Sequence[str]) -> bool:
    """Print the nodes that match the label filters of a ``docker ps`` command.

    Return True if the output is complete, or False if the real docker should also run.
    """
    parser = ArgumentParser("docker ps", add_help=False)
    parser.add_argument("-f", "--filter", action="append", default=[])
    parser.add_argument("-a", "--all", action="store_true")
    parser.add_argument("-q", "--quiet", action="store_true")
    parser.add_argument("--format", default="")
    options, _ = parser.parse_known_args(arguments)
    if not any(text.startswith("label=") for text in options.filter):
        _report_unlisted([text.removeprefix("name=") for text in options.filter if text.startswith("name=")])
        return False
    documents = [describe(cluster, node) for cluster in named_clusters.find_all() for node in nodes(cluster.settings)]
    visible = [document for document in documents if options.all or document["State"]["Running"]]
    rows = [_row(document) for document in visible if _filters_of(document).issuperset(options.filter)]
    if rows:
        cli.echo(format_rows(rows, "{{.ID}}" if options.quiet else options.format, COLUMNS), nl=False, raw=True)
    return bool(rows) and any(text.startswith(f"label={CLUSTER_LABEL}=") for text in options.filter)


def _report_unlisted(patterns: Sequence[str]) -> None:
    """Tell the user that ``docker ps`` omits the nodes, and warn if a name filter would have matched a node."""
    text = "'docker ps' lists the nodes only if it filters by kind's labels: use 'kind get nodes'"
    clusters = named_clusters.find_all()
    if clusters and not patterns:
        cli.echo(f"Note: {text}", err=True)
    with suppress(PatternError):  # docker reports an invalid pattern
        for cluster in clusters:
            for node in nodes(cluster.settings):
                if any(search(pattern, name) for pattern in patterns for name in (node.name, f"/{node.name}")):
                    report(cluster, node, [text])
                    return


def _filters_of(document: dict[str, Any]) -> set[str]:
    labels = document["Config"]["Labels"]
    return {*(f"label={name}" for name in labels), *(f"label={name}={value}" for name, value in labels.items())}


def _row(document: dict[str, Any]) -> dict[str, str]:
    state = document["State"]
    return {
        "ID": document["Id"],
        "Names": document["Id"],
        "Labels": ",".join(f"{name}={value}" for name, value in document["Config"]["Labels"].items()),
        "State": state["Status"],
        "Status": "Up" if state["Running"] else "Exited",
    }
