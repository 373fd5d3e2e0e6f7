"""The program ``minikube``: its tree of commands."""

lazy import json

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.program import Program

VERSION = "v1.38.0+knarr"
"""The version of minikube whose commands these are."""


@cli.command()
def version(
    context: Context,
    short: bool = cli.option("--short", help="Print only the number."),
    form: str | None = cli.option("-o", "--output", type=cli.choice("json"), help="Output format."),
) -> None:
    """Print the version of minikube that knarr imitates."""
    if form:
        return cli.echo(json.dumps({"minikubeVersion": VERSION}, separators=(",", ":")))
    cli.echo(VERSION if short else f"minikube version: {VERSION}")


class _Minikube(Program):
    name = "minikube"
    original = "https://minikube.sigs.k8s.io/docs/start/"
    root = cli.Group(
        "Run a local Kubernetes cluster, with minikube's most common commands.",
        {
            **{name: f"knarr.ctl.minikube.lifecycle:{name}" for name in ("start", "stop", "delete", "status")},
            **{
                name: f"knarr.ctl.minikube.access:{name.replace('-', '_')}"
                for name in ("ip", "service", "tunnel", "dashboard", "docker-env", "kubectl", "image")
            },
            "addons": "knarr.ctl.minikube.addons:addons",
            "version": version,
            "help": "knarr.ctl.client.help:help_",
        },
        parameters=[
            cli.option("-p", "--profile", envvar="MINIKUBE_PROFILE", help="The cluster's name; default minikube."),
            cli.Implied("--alsologtostderr", is_flag=True, hidden=True),
        ],
    )


MINIKUBE = _Minikube()
