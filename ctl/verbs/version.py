"""``ctl version``: prints the versions of ctl and of the server."""

from typing import Any

from ctl.connecting.context import Context
from ctl.parsing import cli


@cli.command()
@cli.option("--client", "client_only", is_flag=True, help="Print only the version of ctl.")
@cli.option("-o", "--output", "output_format", type=cli.choice("json", "yaml"), help="Output format.")
def version(context: Context, client_only: bool, output_format: str | None) -> None:
    """Print versions."""
    from knarr.release import release

    client, answer = f"v{release()}", None
    if not output_format:
        cli.echo(f"Client Version: {client}")
    try:
        answer = None if client_only else _ask(context)
    finally:  # also if the server does not answer, like kubectl
        if output_format:
            _print(document(client, answer), output_format)
    if answer is not None and not output_format:
        cli.echo(f"Server Version: v{answer.version.removeprefix('v')}")
        cli.echo(f"Kubernetes API: {answer.kubernetes}")


def document(client: str, answer: Any) -> dict[str, dict[str, str]]:
    """Both versions with kubectl's field names. The server's is the version of the Kubernetes API, as over HTTP;
    knarr's own is in another field. Pure."""
    said = {"clientVersion": _parts(client)}
    if answer is not None:
        said["serverVersion"] = {
            **_parts(answer.kubernetes),
            "gitVersion": f"{answer.kubernetes}.0+knarr",
            "knarrVersion": f"v{answer.version.removeprefix('v')}",
        }
    return said


def _parts(version: str) -> dict[str, str]:
    major, minor = version.removeprefix("v").split(".")[:2]
    return {"major": major, "minor": minor, "gitVersion": version}


def _print(said: dict[str, dict[str, str]], output_format: str) -> None:
    if output_format == "yaml":
        from ctl.printing.output import to_yaml

        return cli.echo(to_yaml(said), nl=False)
    import json

    cli.echo(json.dumps(said, indent=2))


def _ask(context: Context) -> Any:
    from knarr.rpc.calls import finish

    async def ask() -> Any:
        async with context.client(blocking=True) as client:
            return await client.version()

    return finish(ask())
