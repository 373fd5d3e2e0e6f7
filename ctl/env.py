"""``ctl env``: prints the cluster's endpoints as environment variables for other tools."""

import os
import shlex
from collections.abc import Iterator
from pathlib import Path

from knarr import protos
from knarr.ctl.client.advice import flags_repeated, suggest
from knarr.ctl.client.context import Context, is_listening
from knarr.ctl.lib.defaults import LOOPBACK_VARIABLES, rootless_user
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.clients import store_access
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.directory import docker_problem, kubectl_problem
from knarr.ctl.local.state.isolation import last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings_file import read_settings
lazy from knarr.ctl.kind.scripts import LINK_TARGETS, write_scripts
lazy from knarr.ctl.lib.errors import CtlError, Failure
lazy from knarr.ctl.local.host.runtime import ensure_runtime

DOCKER_OVERRIDES = ("DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "DOCKER_CONTEXT", "BUILDX_BUILDER")
"""The environment variables that would make Docker clients expect TLS or use another daemon."""
OTHER_OVERRIDES = ("HELM_KUBE", "KUBERNETES_MASTER", "ETCDCTL_DISCOVERY_SRV")
"""Prefixes of the variables that select another cluster or user."""


@cli.command()
def env(
    context: Context,
    docker: bool = cli.option("--docker", help="Print only the Docker variables, for example for a shell profile."),
    kind: bool = cli.option(
        "--kind",
        help="Print only the variables that make the 'kind' command run 'ctl kind'. With --docker, also start the "
        "Docker engine and print its variables.",
    ),
) -> None:
    """Print endpoints and credentials as shell variables: eval "$(ctl env)"; etcdctl get --prefix /registry."""
    if kind:
        _print_kind_variables()
        if not docker:
            return
        _start_engine(context.layout)
    context.note_other_state_dir()
    variables = {"DOCKER_HOST": f"unix://{context.layout.engine_socket}"}
    if rootless_user() or last_isolation(context.layout).opens_ports_on_host:
        variables |= LOOPBACK_VARIABLES
    cleared = [name for name in DOCKER_OVERRIDES if name in os.environ]
    if not docker:
        variables = _cluster_variables(context.layout) | variables
        cleared += sorted(name for name in os.environ if name.startswith(OTHER_OVERRIDES) and name.isidentifier())
        for warning in _client_warnings(context):
            cli.echo(f"Warning: {warning}", err=True)
    for name, value in variables.items():
        cli.echo(f"export {name}={shlex.quote(value)}")
    # An empty value would not do: Ansible rejects it in DOCKER_TLS. fish has 'set -e' in place of 'unset'.
    for name in cleared:
        cli.echo(f"command -v unset >/dev/null && unset {name} || set -e {name}")


def _client_warnings(context: Context) -> Iterator[str]:
    """Yield the reasons why docker or kubectl will fail with the printed variables."""
    layout = context.layout
    settings = read_settings(layout)
    if settings.rest and (problem := kubectl_problem(layout)):
        yield f"{problem}: move the state directory"
    if problem := docker_problem(layout):
        yield f"{problem}: move the state directory"
    elif not settings.has_node and last_isolation(layout).needs_privileges:
        yield "nothing listens at DOCKER_HOST, because this cluster cannot run containers"
    elif _is_runtime_stopped(layout):
        with flags_repeated(context):
            engine = suggest("ctl container system info")
            cluster = suggest("ctl up")
        yield f"nothing listens at DOCKER_HOST: '{engine}' starts the Docker engine, and '{cluster}' the whole cluster"


def _is_runtime_stopped(layout: Layout) -> bool:
    """Check the runtime, which holds Docker's socket open. A connection to that socket would start the engine."""
    socket = layout.runtime_socket
    is_forbidden = os.access(socket, os.F_OK) and not os.access(socket, os.W_OK)  # it belongs to root
    return not is_forbidden and not is_listening(str(socket))


def _print_kind_variables() -> None:
    directory = write_scripts()
    cli.echo(f'export PATH={shlex.quote(str(directory))}:"$PATH"')
    # KIND is not exported, because many Makefiles install their own kind at $(KIND). The second half is for fish.
    path = shlex.quote(str(directory / LINK_TARGETS / "kind"))
    assignment = shlex.quote(f"unset KIND; KIND={path}")
    cli.echo(f"command -v unset >/dev/null && eval {assignment} || set -gu KIND {path}")


def _start_engine(layout: Layout) -> None:
    """Start the Docker engine, or print a warning if that fails. Scripts that use kind often run docker too."""
    try:
        ensure_runtime(layout)
    except Failure:  # another process has printed the cause
        cli.echo("Warning: cannot start the engine, so docker commands will fail", err=True)
    except (CtlError, OSError) as err:
        cli.echo(f"Warning: cannot start the engine, so docker commands will fail: {err}", err=True)


def _cluster_variables(layout: Layout) -> dict[str, str]:
    settings = read_settings(layout)
    tls = layout.admin_tls()
    store, access = store_access(LocalCluster(layout, settings))
    variables = {
        "KNARR_STATE_DIR": str(layout.state_dir),
        "ETCDCTL_API": "3",
        "ETCDCTL_ENDPOINTS": ",".join(store),
        "ETCDCTL_CACERT": str(access.ca) if access else "",
        "ETCDCTL_CERT": str(access.cert) if access else "",
        "ETCDCTL_KEY": str(access.key) if access else "",
        "CONTAINER_RUNTIME_ENDPOINT": settings.runtime or layout.runtime_endpoint,
        "IMAGE_SERVICE_ENDPOINT": settings.runtime or layout.runtime_endpoint,
        "KNARR_SERVER": settings.api_server,
        "KNARR_CA": str(tls.ca),
        "KNARR_CERT": str(tls.cert),
        "KNARR_KEY": str(tls.key),
        "KNARR_PROTOS": str(Path(protos.__path__[0]).resolve().parent),
        "KNARR_REGISTRY": ""
        if settings.is_founding_host and not settings.has_registry
        else settings.address("registry"),
    }
    if settings.rest:
        variables["KUBECONFIG"] = str(layout.kubeconfig)
    elif layout.config.exists():
        cli.echo("Warning: this cluster does not serve the HTTP API, so kubectl keeps its current context", err=True)
    return variables
