"""``ctl version``: prints the versions of ctl and of the server."""

from typing import TYPE_CHECKING
lazy import json

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
lazy from knarr.control.commands.output import to_yaml
lazy from knarr.installation.release import release
lazy from knarr.rpc.blocking_client import run_blocking

if TYPE_CHECKING:
    from knarr.protos.knarr.cluster_pb2 import VersionResponse


@cli.command()
def version(
    context: Context,
    client_only: bool = cli.option("--client", help="Print only the version of ctl."),
    output_format: str | None = cli.option("-o", "--output", type=cli.choice("json", "yaml"), help="Output format."),
) -> None:
    """Print the client and server versions."""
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
