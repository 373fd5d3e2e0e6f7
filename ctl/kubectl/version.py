"""``ctl version``: prints the versions of ctl and of the server."""

import sys
from typing import TYPE_CHECKING, Any
lazy import json

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
lazy from knarr.control.commands.output import to_yaml
lazy from knarr.installation.release import KUBERNETES_MINOR, release
lazy from knarr.linux.architecture import architecture
lazy from knarr.rpc.blocking_client import run_blocking

if TYPE_CHECKING:
    from knarr.protos.knarr.cluster_pb2 import VersionResponse

KUSTOMIZE_VERSION = "v5.8.1+knarr"


@cli.command()
def version(
    context: Context,
    client_only: bool = cli.option("--client", help="Print only the client's version."),
    output_format: str | None = cli.option("-o", "--output", type=cli.choice("json", "yaml"), help="Output format."),
) -> None:
    """Print the client and server versions."""
    if context.program.reports_kubectl_version:
        return _print_like_kubectl(context, client_only, output_format)
    client = f"v{release()}"
    response = None
    if not output_format:
        cli.echo(f"Client Version: {client}")
    try:
        response = None if client_only else _server_version(context)
    finally:  # even if the server does not respond, like kubectl
        if output_format:
            _print(document(client, response), output_format)
    if response is not None and not output_format:
        cli.echo(f"Server Version: v{response.version.removeprefix('v')}")
        cli.echo(f"Kubernetes API: {response.kubernetes}")


def _print_like_kubectl(context: Context, client_only: bool, output_format: str | None) -> None:
    platform = f"{sys.platform}/{architecture()}"
    versions: dict[str, Any] = {"clientVersion": {**_parts(f"v{KUBERNETES_MINOR}.0+knarr"), "platform": platform}}
    versions["kustomizeVersion"] = KUSTOMIZE_VERSION
    try:
        if not client_only:
            response = _server_version(context)
            # Over HTTP, the response has the version of Kubernetes, and over gRPC that of knarr.
            is_full = response.version.startswith(f"{response.kubernetes}.")
            versions["serverVersion"] = _parts(response.version if is_full else f"{response.kubernetes}.0+knarr")
    finally:
        if output_format:
            _print(versions, output_format)
        else:
            cli.echo(f"Client Version: {versions['clientVersion']['gitVersion']}")
            cli.echo(f"Kustomize Version: {KUSTOMIZE_VERSION}")
    if not (output_format or client_only):
        cli.echo(f"Server Version: {versions['serverVersion']['gitVersion']}")


def document(client: str, response: VersionResponse | None) -> dict[str, dict[str, str]]:
    """Return the client and server versions in kubectl's JSON format.

    The server's ``gitVersion`` is the Kubernetes API version, and ``knarrVersion`` is knarr's own version.
    """
    versions = {"clientVersion": _parts(client)}
    if response is not None:
        versions["serverVersion"] = {
            **_parts(response.kubernetes),
            "gitVersion": f"{response.kubernetes}.0+knarr",
            "knarrVersion": f"v{response.version.removeprefix('v')}",
        }
    return versions


def _parts(version: str) -> dict[str, str]:
    major, minor = version.removeprefix("v").split(".")[:2]
    return {"major": major, "minor": minor, "gitVersion": version}


def _print(versions: dict[str, dict[str, str]], output_format: str) -> None:
    if output_format == "yaml":
        return cli.echo(to_yaml(versions), nl=False)
    cli.echo(json.dumps(versions, indent=2))


def _server_version(context: Context) -> VersionResponse:
    async def request() -> VersionResponse:
        async with context.client(blocking=True) as client:
            return await client.version()

    return run_blocking(request())
