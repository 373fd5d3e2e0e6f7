"""The commands that connect the host to the cluster of a profile, or copy images into it."""

import os
import shlex
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.kind.images import docker_ids, load_file, load_from_docker, select_runtimes
from knarr.ctl.lib.parsing import cli
from knarr.ctl.minikube import profiles


@cli.command()
def ip(context: Context) -> None:
    """Print the address at which the cluster's node ports are open."""
    cli.echo(profiles.running(context).settings.node_ip)


@cli.command()
@cli.Implied("--url", is_flag=True, help="The URLs are always printed, and no browser is opened.")
def service(
    context: Context,
    name: str = cli.argument(metavar="SERVICE"),
    namespace: str = cli.option("-n", "--namespace", default="default", help="The Service's namespace."),
    **implied: object,
) -> None:
    """Print the URL of a Service. It keeps working after the command has exited."""
    profiles.exec_ctl(context, "url", f"--namespace={namespace}", "--timeout=60s", f"service/{name}")


@cli.command()
@cli.Implied("-c", "--cleanup", is_flag=True, hidden=True)
def tunnel(context: Context, **implied: object) -> None:
    """Wait until Ctrl-C, as scripts expect. Load balancers get their addresses without a tunnel."""
    profiles.running(context)
    cli.inform("* Load balancers need no tunnel here. 'minikube service NAME' prints a URL that works from this host.")
    signal.pause()


@cli.command()
def dashboard(context: Context, url: bool = cli.option("--url", help="Only print the address.")) -> None:
    """Open knarr's web UI."""
    profiles.exec_ctl(context, "ui", *["--no-browser"] * url)


@cli.command()
@cli.Implied("--shell", type=cli.choice("bash", "sh", "zsh"), help="The shell that evaluates the output.")
def docker_env(
    context: Context, unset: bool = cli.option("-u", "--unset", help="Undo the variables."), **implied: object
) -> None:
    """Point docker at the cluster's own engine, so that pods can use what it builds: eval $(minikube docker-env)."""
    # The semicolons keep the commands apart if the output is evaluated without quotes.
    cli.echo("unset DOCKER_HOST DOCKER_TLS_VERIFY DOCKER_CERT_PATH DOCKER_CONTEXT MINIKUBE_ACTIVE_DOCKERD;")
    if not unset:
        host = shlex.quote(f"unix://{profiles.running(context).layout.engine_socket}")
        cli.echo(f"export DOCKER_HOST={host};\nexport MINIKUBE_ACTIVE_DOCKERD={profiles.name_of(context)};")


@cli.command(options_first=True)
def kubectl(context: Context, words: Sequence[str] = cli.argument(nargs=-1, metavar="-- [ARGUMENT...]")) -> None:
    """Run knarr's kubectl with the cluster's context."""
    program = [sys.executable, "-P", "-c", 'from knarr.ctl.main import main; main("kubectl")']
    os.execv(program[0], [*program, f"--context={profiles.name_of(context)}", *words])


@cli.command()
@cli.Implied("--overwrite", is_flag=True, help="An image of the same name is always replaced.")
@cli.Implied("--daemon", is_flag=True, hidden=True)
def load(
    context: Context,
    images: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="IMAGE|FILE..."),
    **_: object,
) -> None:
    """Copy images to the nodes, from archives or from the daemon that docker uses."""
    runtimes = select_runtimes(profiles.running(context), ())
    for name in images:
        if Path(name).is_file():
            load_file(Path(name), runtimes)
        else:
            load_from_docker(docker_ids([name]), runtimes, lambda line: None)


@cli.command()
def build(
    context: Context,
    directory: str = cli.argument(metavar="PATH"),
    tag: str = cli.option("-t", "--tag", default="", help="The name of the image."),
    file: str = cli.option("-f", "--file", default="", help="The Dockerfile, relative to PATH."),
    options: Sequence[str] = cli.option("--build-opt", multiple=True, help="A flag such as build-arg=NAME=VALUE."),
) -> None:
    """Build an image on the cluster's nodes."""
    flags = [f"--{option}" for option in options]
    flags += [f"--tag={tag}"] * bool(tag) + [f"--file={Path(directory, file)}"] * bool(file)
    profiles.exec_ctl(context, "image", "build", *flags, "--", directory)


image = cli.Group("Load or build images.", {"load": load, "build": build})
