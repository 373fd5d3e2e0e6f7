"""The commands that start, stop, delete and check the cluster of a profile."""

import json
from collections.abc import Sequence

from knarr.ctl.admin.clusters import is_running
from knarr.ctl.admin.down import down
from knarr.ctl.admin.up import up
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.context import Context
from knarr.ctl.client.revival import revive
from knarr.ctl.kind import contexts, deletion, lifecycle
from knarr.ctl.kind.in_process import run_command
from knarr.ctl.kind.translate import Plan
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing.templates import fill
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.node_specs import check_node_name
from knarr.ctl.local.upstream.download import resolve_binaries
from knarr.ctl.minikube import addons, profiles
from knarr.installation.release import KUBERNETES_MINOR

OUTPUT = lifecycle.Output(cli.inform, lambda line: None)
MACHINE_FLAGS = ("--driver", "--vm-driver", "--cpus", "--memory", "--disk-size", "--container-runtime", "--cni")
"""The flags that describe minikube's virtual machine. knarr's nodes run on the host, with a built-in network."""
ALL_STOPPED_CODE = 7
"""The exit code of ``status`` has one bit each for the host, the cluster and Kubernetes."""


@cli.command()
@cli.options(*(cli.option(flag, hidden=True) for flag in MACHINE_FLAGS))
@cli.options(*(cli.Implied(flag, is_flag=True, hidden=True) for flag in ("--force", "--interactive", "--embed-certs")))
@cli.Implied("--wait", metavar="COMPONENTS", help="It always waits until the nodes are ready.")
@cli.Implied("--wait-timeout", hidden=True)
def start(
    context: Context,
    count: int | None = cli.option("-n", "--nodes", type=cli.at_least(1), metavar="N", help="The number of nodes."),
    version: str = cli.option("--kubernetes-version", default="", help="Download and run this control plane."),
    names: Sequence[str] = cli.option("--addons", multiple=True, commas=True, help="The add-ons to enable."),
    **others: object,
) -> None:
    """Create or start the cluster, and make it kubectl's current context."""
    name = profiles.name_of(context)
    warn_ignored("without a virtual machine", {flag: others[flag[2:].replace("-", "_")] for flag in MACHINE_FLAGS})
    addons.check(context, names)
    contexts.check_replaceable(name, None, OUTPUT.warn)
    if cluster := profiles.find(name):
        warn_ignored("on an existing cluster", {"--nodes": count, "--kubernetes-version": version})
        run_command(up, cluster.layout, [], OUTPUT.detail)
        cluster_kubeconfig.export(cluster, name, contexts.server_of(cluster, is_internal=False), None)
    else:
        _create(name, count or 1, version.removeprefix("v"))
    for addon in names:
        addons.install(profiles.existing(context), addon)
    cli.inform(f'* Done! kubectl is now configured to use "{name}" cluster and "default" namespace by default')


def _create(name: str, count: int, version: str) -> None:
    if name == named_clusters.DEFAULT_NAME or name.startswith(named_clusters.CONTEXT_PREFIX):
        raise CtlError(f'the context "{name}" is reserved for another cluster: choose another --profile')
    try:
        check_node_name(name)
    except ValueError as err:
        raise CtlError(f"--profile: {err}") from err
    plan = Plan([name], [f"--node-name={name}", f"--nodes={count}", "--node-files"])
    plan.flags += [f"--node-spec={number}:name={name}-m{number:02}" for number in range(2, count + 1)]
    if version not in ("", "stable", "latest") and not f"{version}.".startswith(f"{KUBERNETES_MINOR}."):
        plan.flags.append(f"--kubernetes={resolve_binaries(version).directory}")
    with lifecycle.reserved(name) as layout:
        planned = LocalCluster(layout, lifecycle.place(name, layout, plan, docker_socket=""))
        lifecycle.start_new(planned, plan, name, None, retains=False, output=OUTPUT)


@cli.command()
def stop(context: Context) -> None:
    """Stop the cluster, and keep its data."""
    cluster = profiles.existing(context)
    run_command(down, cluster.layout, [], OUTPUT.detail)
    cli.inform(f"* {cluster.settings.nodes} node{'s' * (cluster.settings.nodes > 1)} stopped.")


@cli.command()
@cli.Implied("--purge", is_flag=True, help="minikube keeps no other files here.")
def delete(
    context: Context, every: bool = cli.option("--all", help="Delete the clusters of all profiles."), **implied: object
) -> None:
    """Delete the cluster with its images, volumes and context. Other clusters and Docker's data are not touched."""
    names = [cluster.settings.cluster_name for cluster in named_clusters.find_all()] if every else []
    for name in names or [profiles.name_of(context)]:
        if profiles.find(name):
            deletion.delete(name, None)
            cli.inform(f'* Removed all traces of the "{name}" cluster.')
        elif not every:
            cli.inform(f'* "{name}" profile does not exist.')


@cli.command()
def status(
    context: Context,
    template: str = cli.option("-f", "--format", default="", help="A Go template, such as {{.Host}}."),
    form: str = cli.option("-o", "--output", type=cli.choice("text", "json"), default="text", help="Output format."),
) -> None:
    """Show whether the cluster is running. The exit code is 0 only if it is."""
    cluster = profiles.existing(context)
    revive(str(cluster.layout.state_dir))
    name = profiles.name_of(context)
    state, config = ("Running", "Configured") if is_running(cluster) else ("Stopped", "Stopped")
    fields = {"Host": state, "Kubelet": state, "APIServer": state, "Kubeconfig": config}
    document = {"Name": name, **fields, "Worker": False}
    if template:
        cli.echo(fill("go-template", template, document, False), nl=False, raw=True)
    elif form == "json":
        cli.echo(json.dumps(document, separators=(",", ":")))
    else:
        cli.echo(f"{name}\ntype: Control Plane\n" + "".join(f"{key.lower()}: {fields[key]}\n" for key in fields))
    if state != "Running":
        raise Failure(ALL_STOPPED_CODE)
