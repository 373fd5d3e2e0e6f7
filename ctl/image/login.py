"""``ctl image login`` and ``logout``: store and remove logins for registries."""

import sys
from typing import TYPE_CHECKING

from ctl.errors import CtlError
from ctl.image.contract import pb
from ctl.image.credentials import Login, find_login, place_of
from ctl.image.group import image_command
from ctl.image.logins import forget, keep
from ctl.parsing import cli

if TYPE_CHECKING:
    from protos.knarr.images_pb2_grpc import ImagesStub


@image_command("login", short_help="Log in to a registry.")
@cli.argument("server", default="docker.io", metavar="[REGISTRY]")
@cli.option("-u", "--username", default="", metavar="NAME", help="User name; default: ask for it.")
@cli.option("--password-stdin", is_flag=True, help="Read the password or token from standard input.")
@cli.option("-p", "--password", default="", hidden=True)
async def login(images: "ImagesStub", server: str, username: str, password_stdin: bool, password: str) -> None:
    """Log in to a registry (docker.io when none is named), for pull, push, build and 'ctl container run'.

    The login is kept where docker keeps it, or in $REGISTRY_AUTH_FILE, once the registry has taken it.

    \b
        ctl image login ghcr.io -u me --password-stdin < token
    """
    if password:
        raise CtlError("everybody on this machine can read a password on the command line: use --password-stdin")
    place = place_of(server)
    given = _ask(place, username, password_stdin)
    registry = place.partition("/")[0]
    request = pb.CheckLoginRequest(registry=registry, auth=pb.Auth(**vars(given)))
    await images.CheckLogin(request)
    if given.username:
        path = keep(place, given)
        if path:
            cli.echo(f"The password is in {path}, unencrypted; a credential helper would encrypt it.", err=True)
    cli.echo("Login Succeeded")


def _ask(place: str, username: str, from_stdin: bool) -> Login:
    """The login to try: from the flags, from the stored logins, or typed by the user. Raises CtlError without a
    terminal."""
    if from_stdin:
        if not username:
            raise CtlError("--password-stdin needs --username")
        password = sys.stdin.buffer.read().decode("utf-8-sig").rstrip("\r\n")
        if not password:
            raise CtlError("there is no password on standard input")
        return Login(username, password)
    if not username and (kept := find_login(f"{place}/x")):
        cli.echo(f"Logging in to {place} with the login that is kept", err=True)
        return kept
    if not sys.stdin.isatty():
        raise CtlError("there is no terminal to ask for the password: give it with --username and --password-stdin")
    import click

    username = username or click.prompt("Username", err=True)
    return Login(username, click.prompt("Password", hide_input=True, err=True))


@cli.command("logout", short_help="Forget the login of a registry.")
@cli.argument("server", default="docker.io", metavar="[REGISTRY]")
def logout(context: object, server: str) -> None:
    """Forget the login of a registry (docker.io when none is named)."""
    place = place_of(server)
    was_known, left = forget(place)
    cli.echo(f"Removing login credentials for {place}" if was_known else f"Not logged in to {place}")
    for path in left:
        cli.echo(f"There is a login for {place} in {path} too, which another tool keeps: log out with that", err=True)
