"""``ctl config``: the commands that change clusters, users and single fields of the config."""

from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from knarr.control.client.kubeconfig import entries
from knarr.ctl.client.context import Context
from knarr.ctl.client.kubeconfig import put
from knarr.ctl.kubectl.access.config import change_config, config_source
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.storage.user_files import read_file
lazy from knarr.ctl.client.objects.generators import parse_pair

EXEC_API_VERSION = "client.authentication.k8s.io/v1"
"""The current API version of exec credentials. Its entries must set interactiveMode."""
BOOLEANS = ("insecure-skip-tls-verify", "disable-compression")
"""The kubeconfig fields whose values are booleans."""


def _print_names(context: Context, section: str) -> None:
    cli.echo("NAME")
    for name in sorted(entries(config_source(context).config, section)):
        cli.echo(name)


@cli.command()
def get_clusters(context: Context) -> None:
    """List the clusters."""
    _print_names(context, "clusters")


@cli.command()
def get_users(context: Context) -> None:
    """List the users."""
    _print_names(context, "users")


def _delete(context: Context, section: str, name: str) -> None:
    kind = section.removesuffix("s")
    source = config_source(context)
    if name not in entries(source.config, section):
        raise CtlError(f"cannot delete {kind} {name}, not in {source.files[0]}")
    path = change_config(context, lambda config: put(config, section, name, None))
    cli.echo(f"deleted {kind} {name} from {path}")


@cli.command()
def delete_cluster(context: Context, name: str = cli.argument()) -> None:
    """Remove a cluster."""
    _delete(context, "clusters", name)


@cli.command()
def delete_user(context: Context, name: str = cli.argument()) -> None:
    """Remove a user."""
    _delete(context, "users", name)


@cli.command()
def rename_context(context: Context, old: str = cli.argument(), new: str = cli.argument()) -> None:
    """Rename a context."""
    source = config_source(context)
    present = entries(source.config, "contexts")
    if old not in present:
        raise CtlError(f'cannot rename the context "{old}", it\'s not in {source.files[0]}')
    if new in present:
        raise CtlError(f'cannot rename the context "{old}", the context "{new}" already exists in {source.files[0]}')

    def change(config: dict[str, Any]) -> None:
        put(config, "contexts", new, entries(config, "contexts")[old])
        put(config, "contexts", old, None)
        if config.get("current-context") == old:
            config["current-context"] = new

    change_config(context, change)
    cli.echo(f'Context "{old}" renamed to "{new}".')


# --- single fields ---------------------------------------------------------------------------------------------------


def _parse_property(config: dict[str, Any], text: str) -> tuple[str, str, str]:
    """Split a path such as ``users.ann.token`` into section, entry name and field. Raises CtlError.

    The names of existing entries may contain dots.
    """
    section, _, rest = text.partition(".")
    if section not in ("clusters", "users", "contexts") or not rest:
        raise CtlError(f'"{text}" is not a property: use current-context, or SECTION.NAME.FIELD as in users.ann.token')
    known = [name for name in entries(config, section) if rest == name or rest.startswith(f"{name}.")]
    name = max(known, key=len, default=rest.partition(".")[0])
    return section, name, rest[len(name) + 1 :]


@cli.command("set")
def set_(
    context: Context,
    path: str = cli.argument(metavar="PROPERTY"),
    value: str = cli.argument(),
    is_raw: bool = cli.option("--set-raw-bytes", help="Base64-encode the value of a -data field."),
) -> None:
    """Set a field: 'ctl config set contexts.dev.namespace team'."""

    def change(config: dict[str, Any]) -> None:
        if path == "current-context":
            config[path] = value
            return
        section, name, field = _parse_property(config, path)
        if not field:
            raise CtlError(f'"{path}" has fields: specify one of them')
        entry = dict(entries(config, section).get(name, {}))
        entry[field] = _convert_value(field, value, is_raw)
        put(config, section, name, entry)

    change_config(context, change)
    cli.echo(f'Property "{path}" set.')


def _convert_value(field: str, text: str, is_raw: bool) -> object:
    """Convert a command-line value to the type of a kubeconfig field. Raises CtlError."""
    if field in BOOLEANS:
        if text not in ("true", "false"):
            raise CtlError(f"{field} must be true or false, not {text!r}")
        return text == "true"
    if not field.endswith("-data"):
        return text
    if is_raw:
        return b64encode(text.encode()).decode()
    try:
        b64decode(text, validate=True)
    except ValueError as err:
        raise CtlError(f"error decoding the string from base64: {err}") from err
    return text


@cli.command()
def unset(context: Context, path: str = cli.argument(metavar="PROPERTY")) -> None:
    """Remove a field, or a whole entry: 'ctl config unset users.ann'."""

    def change(config: dict[str, Any]) -> None:
        if path == "current-context":
            config[path] = ""
            return
        section, name, field = _parse_property(config, path)
        entry = entries(config, section).get(name)
        if entry is not None:
            put(config, section, name, {key: value for key, value in entry.items() if key != field} if field else None)

    change_config(context, change)
    cli.echo(f'Property "{path}" unset.')


# --- clusters and users ----------------------------------------------------------------------------------------------


def _file(field: str, path: str, embeds: bool) -> Iterator[tuple[str, Any]]:
    """Yield updates that set ``FIELD`` to a file's path or ``FIELD-data`` to its content, and clear the other."""
    if not path:
        return
    file = Path(path).expanduser().absolute()
    yield field, None if embeds else str(file)
    yield f"{field}-data", b64encode(read_file(file)).decode() if embeds else None


def _put(context: Context, section: str, name: str, fields: dict[str, Any]) -> None:
    """Set fields of an entry, and remove those that are None."""

    def change(config: dict[str, Any]) -> None:
        entry = {**entries(config, section).get(name, {}), **fields}
        put(config, section, name, {key: value for key, value in entry.items() if value is not None})

    change_config(context, change)


EMBED = cli.option("--embed-certs", "embeds", is_flag=True, help="Embed the content of the files in the config.")


@cli.command()
@EMBED
def set_cluster(
    context: Context,
    embeds: bool,
    name: str = cli.argument(),
    server: str = cli.option("--server", default="", metavar="URL", help="Address of the cluster's HTTP API."),
    ca: str = cli.option(
        "--certificate-authority", default="", metavar="FILE", help="Certificate of the cluster's CA."
    ),
    insecure: bool | None = cli.option(
        "--insecure-skip-tls-verify", type=bool, flag_value="true", help="Do not verify the server's certificate."
    ),
    server_name: str = cli.option(
        "--tls-server-name", default="", metavar="NAME", help="Name in the server's certificate."
    ),
    proxy: str = cli.option("--proxy-url", default="", metavar="URL", help="Proxy for requests to the cluster."),
) -> None:
    """Add or modify a cluster: 'ctl config set-cluster dev --server=https://10.0.0.1:6443'."""
    texts = {"server": server, "tls-server-name": server_name, "proxy-url": proxy}
    fields: dict[str, Any] = {key: value for key, value in texts.items() if value}
    fields |= _file("certificate-authority", ca, embeds)
    if insecure is not None:
        fields["insecure-skip-tls-verify"] = insecure or None
    _put(context, "clusters", name, fields)
    cli.echo(f'Cluster "{name}" set.')


@cli.command()
@EMBED
def set_credentials(
    context: Context,
    embeds: bool,
    name: str = cli.argument(),
    cert: str = cli.option("--client-certificate", default="", metavar="FILE", help="The user's certificate."),
    key: str = cli.option("--client-key", default="", metavar="FILE", help="The key of the certificate."),
    token: str = cli.option("--token", default="", metavar="TOKEN", help="The user's bearer token."),
    username: str = cli.option("--username", default="", metavar="NAME", help="User name for basic authentication."),
    password: str = cli.option("--password", default="", metavar="TEXT", help="Password for basic authentication."),
    program: str = cli.option(
        "--exec-command", default="", metavar="PROGRAM", help="Command of the credential plugin."
    ),
    version: str = cli.option("--exec-api-version", default="", metavar="VERSION", help="API version of the plugin."),
    arguments: tuple[str, ...] = cli.option(
        "--exec-arg", multiple=True, metavar="TEXT", help="Argument for the plugin; repeatable."
    ),
    variables: tuple[str, ...] = cli.option(
        "--exec-env", multiple=True, metavar="KEY=VALUE", help="Variable for the plugin; repeatable."
    ),
) -> None:
    """Add or modify a user: 'ctl config set-credentials ann --token=...'."""
    if token and (username or password):
        raise CtlError("you cannot specify more than one authentication method at the same time: --token, --username")
    fields: dict[str, Any] = {
        **dict(_file("client-certificate", cert, embeds)),
        **dict(_file("client-key", key, embeds)),
    }
    if token:
        fields |= {"token": token, "username": None, "password": None}
    if username or password:
        fields |= {"token": None, **{k: v for k, v in (("username", username), ("password", password)) if v}}
    if program:
        pairs = dict(parse_pair(text, "--exec-env") for text in variables).items()
        fields["exec"] = {
            "apiVersion": version or EXEC_API_VERSION,
            "args": [*arguments] or None,
            "command": program,
            "env": [{"name": variable, "value": value} for variable, value in pairs] or None,
            **({"interactiveMode": "IfAvailable"} if version in ("", EXEC_API_VERSION) else {}),
            "provideClusterInfo": False,
        }
    _put(context, "users", name, fields)
    cli.echo(f'User "{name}" set.')
