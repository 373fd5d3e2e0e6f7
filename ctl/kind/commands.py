"""The subcommands of ``ctl kind``, which accept the same flags as kind.

Results go to stdout, and all other messages go to stderr.
"""

import functools
import io
import json
import os
import shlex
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, redirect_stderr
from pathlib import Path
from typing import Any

from knarr.ctl.admin.clusters import is_running
from knarr.ctl.client.context import Context
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.parser import HelpRequested, read
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import nodes
from knarr.installation.release import release
from knarr.linux.architecture import architecture
lazy from knarr.containers.kind import differences
lazy from knarr.ctl.client.cluster_kubeconfig import export, standalone_config
lazy from knarr.ctl.client.kubeconfig import render
lazy from knarr.ctl.kind import config, contexts, lifecycle, logs
lazy from knarr.ctl.kind.deletion import delete, differences_of
lazy from knarr.ctl.kind.images import docker_ids, load_file, load_from_docker, select_runtimes
lazy from knarr.formats.text import decode_source, reason

KIND_VERSION = "0.33.0"
"""The kind version that ``ctl kind`` emulates and reports. Scripts check it against their minimum version."""
NAME_VARIABLE = "KIND_CLUSTER_NAME"

QUIET = cli.option("-q", "--quiet", is_flag=True, help="Print nothing on stderr.")
VERBOSITY = cli.option("-v", "--verbosity", type=int, metavar="N", help="From 1, also show 'ctl up' and its output.")
NAME = cli.option("-n", "--name", metavar="NAME", help=f"The cluster's name [${NAME_VARIABLE}, else kind].")
KUBECONFIG = cli.option("--kubeconfig", metavar="FILE", help="The file to change [$KUBECONFIG, else ~/.kube/config].")
INTERNAL = cli.option("--internal", is_flag=True, help="Use the API server's address for containers.")
NODES = cli.option("--nodes", "node_names", multiple=True, commas=True, metavar="NODE,...", help="Default: all nodes.")


def _begin(context: Context, **options: Any) -> None:
    """Record ``--quiet`` and ``--verbosity``, which may precede or follow any word of the command."""
    context.of_kind = {**context.of_kind, **{name: value for name, value in options.items() if value}}


def _command(name: str) -> Callable[[Callable[..., None]], cli.Command]:
    """Declare a subcommand that accepts ``--quiet`` and ``--verbosity``, and reports errors in kind's format."""

    def declare(function: Callable[..., None]) -> cli.Command:
        @functools.wraps(function)
        def run(context: Context, quiet: bool, verbosity: int | None, **values: Any) -> None:
            _begin(context, quiet=quiet, verbosity=verbosity)
            with redirect_stderr(io.StringIO()) if context.of_kind.get("quiet") else nullcontext():
                try:
                    function(context, **values)
                except Exception as err:
                    if isinstance(err, BrokenPipeError) or (text := explain(err)) is None:
                        raise
                    _info(f"ERROR: {text.removeprefix('error: ')}")
                    raise Failure(1) from err

        return cli.Command(QUIET(VERBOSITY(run)), name)

    return declare


@contextmanager
def _failing_as(summary: str) -> Iterator[None]:
    try:
        yield
    except (CtlError, OSError) as err:
        raise CtlError(f"{summary}: {err}") from err


def _info(text: str) -> None:
    cli.echo(text, err=True)


def _name(flag: str | None) -> str:
    return _requested_name(flag) or "kind"


def _requested_name(flag: str | None) -> str:
    """Return the cluster name from ``--name`` or $KIND_CLUSTER_NAME. As in kind, the flag wins even if empty."""
    return os.environ.get(NAME_VARIABLE, "") if flag is None else flag


def _quoted(names: Sequence[str]) -> str:
    return f"[{' '.join(map(json.dumps, names))}]"


def _all_clusters() -> list[LocalCluster]:
    return [cluster for cluster in named_clusters.find_all() if not named_clusters.is_minikube(cluster)]


def _existing(name: str | None, missing: str) -> LocalCluster:
    cluster_name = _name(name)
    cluster = named_clusters.find(cluster_name)
    if cluster is None:
        quoted = json.dumps(cluster_name)
        raise CtlError(missing.format(quoted))
    return cluster


def _stopped_note(cluster: LocalCluster) -> str:
    name = cluster.settings.cluster_name
    return "" if is_running(cluster) else f"the cluster \"{name}\" is stopped: 'ctl --cluster {name} up' starts it"


@_command("cluster")
@NAME
@KUBECONFIG
@cli.Implied("--wait", type=parse_duration, metavar="TIME", help="It always waits until the nodes are ready.")
def create_cluster(
    context: Context,
    name: str | None,
    kubeconfig: str | None,
    file: str | None = cli.option("--config", metavar="FILE", help="kind's configuration file; - for stdin."),
    image: str = cli.option("--image", default="", help="A node image, whose tag selects a version of Kubernetes."),
    retain: bool = cli.option("--retain", help="Keep the cluster and its logs if it fails to start."),
    **implied: object,
) -> None:
    """Create a cluster with a name, with free ports and address ranges, and make it kubectl's current context."""
    output = lifecycle.Output(_info, _info if context.of_kind.get("verbosity") else lambda line: None)
    with _failing_as("failed to create cluster"):
        requested = config.parse(_read_config(file), output.warn) if file else config.Config()
        config.complete(requested, _requested_name(name), image)
        lifecycle.create(requested, kubeconfig, retain, output)
    context_name = contexts.name_of(requested.name)
    _info(" ✓ Nodes are ready")
    _info(f'Set kubectl context to "{context_name}"')
    _info("You can now use your cluster with:\n")
    flag = f" --kubeconfig {shlex.quote(kubeconfig)}" if kubeconfig else ""
    _info(f"kubectl cluster-info --context {context_name}{flag}")


def _read_config(file: str) -> str:
    try:
        return decode_source(sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes())
    except (OSError, ValueError) as err:
        raise CtlError(f"error reading file {file}: {reason(err)}") from err


@_command("cluster")
@NAME
@KUBECONFIG
def delete_cluster(context: Context, name: str | None, kubeconfig: str | None) -> None:
    """Delete a cluster with its images, volumes and context. A cluster that does not exist is no error."""
    _info(f'Deleting cluster "{_name(name)}" ...')
    _delete(_name(name), kubeconfig)


@_command("clusters")
@KUBECONFIG
def delete_clusters(
    context: Context,
    kubeconfig: str | None,
    names: Sequence[str] = cli.argument(nargs=-1, metavar="[NAME...]"),
    is_all: bool = cli.option("-A", "--all", help="Delete all clusters, but not those of 'ctl up' or minikube."),
) -> None:
    """Delete several clusters."""
    if is_all:
        names = [cluster.settings.cluster_name for cluster in _all_clusters()]
    elif not names:
        raise CtlError("no cluster names provided")
    deleted = []
    failures = []
    for name in names:
        try:
            _delete(name, kubeconfig)
        except CtlError as err:
            failures.append(str(err))
        else:
            deleted.append(name)
    _info(f"Deleted clusters: {_quoted(deleted)}")
    if failures:
        raise CtlError("; ".join(failures))


def _delete(name: str, kubeconfig: str | None) -> None:
    with _failing_as(f'failed to delete cluster "{name}"'):
        # A script that fails often deletes its cluster, and with it the events that explain the failure.
        if (existing := named_clusters.find(name)) and (texts := differences_of(existing)):
            _info(differences.warning(texts, is_rootless=bool(rootless_user())))
        if cluster := delete(name, kubeconfig):
            _info(f"Deleted nodes: {_quoted([node.name for node in nodes(cluster.settings)])}")


@_command("clusters")
def get_clusters(context: Context) -> None:
    """List the names of the clusters."""
    clusters = _all_clusters()
    if not clusters:
        _info("No kind clusters found.")
    for cluster in clusters:
        cli.echo(cluster.settings.cluster_name)
        if note := _stopped_note(cluster):
            _info(f"WARNING: {note}")


@_command("nodes")
@NAME
def get_nodes(
    context: Context,
    name: str | None,
    all_clusters: bool = cli.option("-A", "--all-clusters", help="List the nodes of all named clusters."),
) -> None:
    """List the names of a cluster's nodes."""
    if all_clusters:
        clusters = _all_clusters()
    else:
        named = named_clusters.find(_name(name))
        clusters = [named] if named else []
    if not clusters:
        _info("No kind nodes for any cluster." if all_clusters else f'No kind nodes found for cluster "{_name(name)}".')
    for cluster in clusters:
        for node in nodes(cluster.settings):
            cli.echo(node.name)


NO_CONTROL_PLANE = "could not locate any control plane nodes for cluster named {}: use --name to select another"


@_command("kubeconfig")
@NAME
@INTERNAL
def get_kubeconfig(context: Context, name: str | None, internal: bool) -> None:
    """Print a kubeconfig for the cluster's administrator."""
    cluster = _existing(name, NO_CONTROL_PLANE)
    config = standalone_config(cluster, contexts.name_of(_name(name)), contexts.server_of(cluster, internal))
    cli.echo(render(config, as_json=False), raw=True)


@_command("kubeconfig")
@NAME
@KUBECONFIG
@INTERNAL
def export_kubeconfig(context: Context, name: str | None, kubeconfig: str | None, internal: bool) -> None:
    """Add the cluster to kubectl's config, as the current context."""
    cluster = _existing(name, NO_CONTROL_PLANE)
    context_name = contexts.name_of(_name(name))
    contexts.check_replaceable(context_name, kubeconfig, lambda text: _info(f"WARNING: {text}"))
    export(cluster, context_name, contexts.server_of(cluster, internal), kubeconfig)
    _info(f'Set kubectl context to "{context_name}"')


@_command("logs")
@NAME
def export_logs(
    context: Context, name: str | None, directory: str = cli.argument(default="", metavar="[DIRECTORY]")
) -> None:
    """Copy the logs of the components and of the pods into a directory, by default a new temporary one."""
    cluster = _existing(name, "unknown cluster {}")
    directory = directory or tempfile.mkdtemp(prefix="knarr-logs-")
    _info(f'Exporting logs for cluster "{_name(name)}" to:')
    cli.echo(directory)
    logs.export_logs(cluster, Path(directory))
    Path(directory, "kind-version.txt").write_text(f"{_full_version()}\n")


def _runtimes(name: str | None, node_names: Sequence[str]) -> dict[str, str]:
    cluster = _existing(name, "no nodes found for cluster {}")
    if note := _stopped_note(cluster):
        raise CtlError(note)
    return select_runtimes(cluster, node_names)


@_command("docker-image")
@NAME
@NODES
def load_docker_image(
    context: Context,
    name: str | None,
    node_names: Sequence[str],
    images: Sequence[str] = cli.argument(nargs=-1, metavar="IMAGE..."),
) -> None:
    """Copy images to the nodes from the daemon that docker uses. Without docker, they are those of 'ctl image'."""
    if not images:
        raise CtlError("a list of image names is required")
    ids = docker_ids(images)
    load_from_docker(ids, _runtimes(name, node_names), _info)


@_command("image-archive")
@NAME
@NODES
def load_image_archive(
    context: Context,
    name: str | None,
    node_names: Sequence[str],
    archives: Sequence[str] = cli.argument(nargs=-1, metavar="FILE..."),
) -> None:
    """Load the images of tar archives into the nodes."""
    if not archives:
        raise CtlError("name of image archive is required")
    for archive in archives:
        Path(archive).stat()  # before any is loaded
    runtimes = _runtimes(name, node_names)
    for archive in archives:
        load_file(Path(archive), runtimes)


def _full_version() -> str:
    return f"kind v{KIND_VERSION}+knarr knarr{release()} linux/{architecture()}"


@_command("version")
def version(context: Context) -> None:
    """Print the version of kind whose commands these are, and that of knarr."""
    cli.echo(f"{KIND_VERSION}+knarr" if context.of_kind.get("quiet") else _full_version())


@cli.command()
@QUIET
@VERBOSITY
@cli.option("--version", is_flag=True, help="Print the version.")
def _without_command(context: Context, version: bool, **options: object) -> None:
    if not version:
        raise HelpRequested(*context.command_path)
    cli.echo(f"kind version {KIND_VERSION}+knarr")


@_command("help")
def help_command(context: Context, words: Sequence[str] = cli.argument(nargs=-1, metavar="[COMMAND...]")) -> None:
    """Print the help of a command."""
    read(context.program.root, [*context.command_path[:-1], *words, "--help"], Context, context.program.name)


def _group(name: str, text: str, *commands: cli.Command) -> cli.Group:
    @cli.command()
    @QUIET
    @VERBOSITY
    def without_command(context: Context, **options: object) -> None:
        names = ", ".join(command.name for command in commands)
        _info(f"ERROR: Subcommand is required: 'kind {name}' has {names}")
        raise Failure(1)

    by_name: dict[str, cli.Command | cli.Group | str] = {command.name: command for command in commands}
    return cli.Group(text, by_name, default_command=without_command, begin=_begin)


kind = cli.Group(
    """Create and delete named clusters, with kind's commands, flags and configuration file.""",
    {
        "create": _group("create", "Create a cluster.", create_cluster),
        "delete": _group("delete", "Delete clusters.", delete_cluster, delete_clusters),
        "get": _group("get", "List clusters or nodes, or print a kubeconfig.", get_clusters, get_nodes, get_kubeconfig),
        "export": _group("export", "Export a kubeconfig or logs.", export_kubeconfig, export_logs),
        "load": _group("load", "Load images into nodes.", load_docker_image, load_image_archive),
        "version": version,
        "help": help_command,
    },
    default_command=_without_command,
    begin=_begin,
    is_program=True,
)
