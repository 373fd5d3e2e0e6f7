"""Implements ``ctl image login`` and ``logout``, which manage registry credentials."""

import sys

lazy import click

from knarr.ctl.client.context import Context
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.credentials import Login, find_login, registry_scope
from knarr.ctl.docker.image.command import Images, image_command
from knarr.ctl.docker.image.credential_store import remove_login, store_login
from knarr.ctl.lib.console.text_files import read_stdin
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


@image_command("login", with_cluster=True, short_help="Log in to a registry.")
async def login(
    images: Images,
    cluster: Context,
    server: str = cli.argument(default="docker.io", metavar="[REGISTRY]"),
    username: str = cli.option(
        "-u", "--username", default="", metavar="NAME", help="User name; prompted for by default."
    ),
    password_stdin: bool = cli.option("--password-stdin", help="Read the password or token from standard input."),
    password: str = cli.option("-p", "--password", default="", hidden=True),
) -> None:
    """Log in to a registry (docker.io by default), for pull, push, build and 'ctl container run'.

    Once the registry has accepted the login, it is stored in docker's config or in $REGISTRY_AUTH_FILE.

    \b
        ctl image login ghcr.io -u me --password-stdin < token
    """
    if password and not cluster.program.accepts_password_flag:
        raise CtlError("every user on this host can read a password on the command line: use --password-stdin")
    scope = registry_scope(server)
    if password and (password_stdin or not username):
        raise CtlError("--password needs --username, and cannot be combined with --password-stdin")
    if password:
        cli.echo("WARNING! Using --password via the CLI is insecure. Use --password-stdin.", err=True)
    credentials = Login(username, password) if password else _resolve_login(scope, username, password_stdin)
    registry = scope.partition("/")[0]
    request = pb.CheckLoginRequest(registry=registry, auth=pb.Auth(**vars(credentials)))
    await images.CheckLogin(request)
    if credentials.username:
        path = store_login(scope, credentials)
        if path:
            cli.echo(f"The password is in {path}, unencrypted; a credential helper would encrypt it.", err=True)
    cli.echo("Login Succeeded")


def _resolve_login(scope: str, username: str, from_stdin: bool) -> Login:
    """Get credentials from stdin, from the credential store, or by prompting the user. Raises CtlError."""
    if from_stdin:
        if not username:
            raise CtlError("--password-stdin needs --username")
        password = read_stdin().decode("utf-8-sig").rstrip("\r\n")
        if not password:
            raise CtlError("there is no password on standard input")
        return Login(username, password)
    if not username and (stored := find_login(f"{scope}/x")):
        cli.echo(f"Logging in to {scope} with the stored login", err=True)
        return stored
    if not sys.stdin.isatty():
        raise CtlError("there is no terminal to ask for the password: use --username and --password-stdin")
    username = username or click.prompt("Username", err=True)
    return Login(username, click.prompt("Password", hide_input=True, err=True))


@cli.command("logout", short_help="Log out of a registry.")
def logout(context: object, server: str = cli.argument(default="docker.io", metavar="[REGISTRY]")) -> None:
    """Log out of a registry (docker.io by default)."""
    scope = registry_scope(server)
    was_known, remaining = remove_login(scope)
    cli.echo(f"Removing login credentials for {scope}" if was_known else f"Not logged in to {scope}")
    for path in remaining:
        cli.echo(f"{path} also has a login for {scope}: log out with the tool that manages that file", err=True)
