"""``ctl config``: selects the cluster, user and namespace of commands, like ``kubectl config``."""

import shlex
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

from knarr.control.client.kubeconfig import entries
from knarr.ctl.client.config import NoCluster
from knarr.ctl.client.config_source import Source, UnusableContext, source_of, warn_about_source
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_document, parse_output
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import output, warn_ignored
from knarr.ctl.lib.printing.table import render
from knarr.storage.user_files import read_file
lazy from knarr.ctl.client import cluster_kubeconfig
lazy from knarr.ctl.client.kubeconfig import change_merged, put
lazy from knarr.ctl.local.state.pki import issue_user

FIELDS = ("cluster", "user", "namespace")
"""The fields of a context."""

EMPTY = {"apiVersion": "v1", "clusters": None, "contexts": None, "current-context": "", "kind": "Config", "users": None}
"""An empty kubeconfig, used when the file does not exist yet."""

HIDDEN = {
    **dict.fromkeys(("token", "password", "id-token", "refresh-token", "client-secret", "access-token"), "REDACTED"),
    **dict.fromkeys(("client-certificate-data", "client-key-data", "certificate-authority-data"), "DATA+OMITTED"),
}


def config_source(context: Context) -> Source:
    """The config files that commands use."""
    try:
        warn_about_source(context)
        return source_of(context)
    except UnusableContext as err:
        return err.source
    except FileNotFoundError:
        if context.config is not None:  # as with kubectl, these commands are how a user creates a config
            return Source((context.config,), dict(EMPTY), context.context_name or "")
        raise NoCluster(f"the config file {context.layout.config} does not exist: 'ctl up' writes it") from None


def change_config(context: Context, change: Callable[[dict[str, Any]], None]) -> Path:
    """Apply ``change`` to the kubeconfig, and return the path of its primary file. Raises CtlError."""

    def edit(config: dict[str, Any]) -> None:
        if not config:
            config.update(EMPTY)
        change(config)

    return change_merged(config_source(context).files, edit)


def _require_current(config: dict[str, Any]) -> str:
    if not (name := config.get("current-context")):
        raise CtlError("no current context is set: select one with the subcommand 'use-context NAME'")
    return str(name)


def _require(config: dict[str, Any], name: str) -> dict[str, Any]:
    entry = entries(config, "contexts").get(name)
    if entry is None:
        raise CtlError(f'no context exists with the name: "{name}"')
    return entry


@cli.command()
@output("yaml|kyaml|json|jsonpath=...")
def view(
    context: Context,
    output_format: str,
    raw: bool = cli.option("--raw", help="Show tokens, passwords and keys."),
    minify: bool = cli.option("--minify", help="Show only the current context, its cluster and its user."),
    flatten: bool = cli.option("--flatten", help="Embed the referenced keys and certificates. Implies --raw."),
    merge: bool = cli.option("--merge", default=True, hidden=True),
) -> None:
    """Print the config; keys and certificates stay in their files."""
    warn_ignored("in ctl", {"--merge=false": not merge})
    source = config_source(context)
    config = minify_config(source.config, source.name) if minify else source.config
    if flatten:
        config = flatten_config(config, source.files[0].parent)
    form = parse_output(output_format or "yaml")
    if not (raw or flatten):  # as with kubectl, a flattened config is meant for use elsewhere
        config = without_secrets(config)
    cli.echo(format_document(form, config), nl=False, raw=bool(form.argument))


def minify_config(config: dict[str, Any], name: str) -> dict[str, Any]:
    """Reduce a kubeconfig to one context with its cluster and user. Raises CtlError."""
    if (current := entries(config, "contexts").get(name)) is None:
        raise CtlError("current-context must exist in order to minify")
    names = {"contexts": name, "clusters": current.get("cluster"), "users": current.get("user")}
    parts = {
        key: [entry for entry in config.get(key) or () if entry["name"] == entry_name]
        for key, entry_name in names.items()
    }
    return {**config, **parts, "current-context": name}


def flatten_config(config: Any, directory: Path) -> Any:
    """Embed a kubeconfig's certificate and key files, resolving relative paths against ``directory``."""
    if isinstance(config, list):
        return [flatten_config(item, directory) for item in config]
    if not isinstance(config, dict):
        return config
    return dict(_embed_file(key, flatten_config(value, directory), directory) for key, value in config.items())


def _embed_file(key: str, value: Any, directory: Path) -> tuple[str, Any]:
    if f"{key}-data" not in HIDDEN or not value:
        return key, value
    return f"{key}-data", b64encode(read_file(directory / value)).decode()


def without_secrets(config: object) -> Any:
    """Replace the secrets in a kubeconfig with kubectl's placeholders, such as ``REDACTED``."""
    if isinstance(config, list):
        return [without_secrets(item) for item in config]
    if not isinstance(config, dict):
        return config
    hidden = {key: HIDDEN[key] for key in config.keys() & HIDDEN.keys() if config[key]}
    return {key: hidden.get(key, without_secrets(value)) for key, value in config.items()}


@cli.command()
def current_context(context: Context) -> None:
    """Print the name of the current context."""
    if not (name := config_source(context).config.get("current-context")):
        raise CtlError("current-context is not set")
    cli.echo(name)


@cli.command()
def get_contexts(
    context: Context,
    name: str = cli.argument(default=""),
    output_format: str | None = cli.option("-o", "--output", type=cli.choice("name"), help="Print only the names."),
    no_headers: bool = cli.option("--no-headers", help="Do not print column headers."),
) -> None:
    """List all contexts, or the named one."""
    config = config_source(context).config
    selected = {name: _require(config, name)} if name else dict(sorted(entries(config, "contexts").items()))
    if output_format:
        return cli.echo("\n".join(selected))
    rows = [
        ("*" if key == config.get("current-context") else "", key, *(entry.get(field, "") for field in FIELDS))
        for key, entry in selected.items()
    ]
    columns = ("CURRENT", "NAME", "CLUSTER", "AUTHINFO", "NAMESPACE")
    cli.echo(render(() if no_headers else columns, rows), nl=False)


@cli.command()
def use_context(context: Context, name: str = cli.argument()) -> None:
    """Set the current context."""

    def change(config: dict[str, Any]) -> None:
        _require(config, name)
        config["current-context"] = name

    change_config(context, change)
    cli.echo(f'Switched to context "{name}".')


@cli.command()
@cli.option("--cluster", default="", metavar="NAME", help="Cluster of the context.")
@cli.option("--user", default="", metavar="NAME", help="User of the context.")
@cli.option("-n", "--namespace", default="", metavar="NAME", help="Default namespace of the context.")
def set_context(
    context: Context,
    name: str = cli.argument(default=""),
    current: bool = cli.option("--current", help="Modify the current context."),
    **fields: str,
) -> None:
    """Create or modify a context: 'ctl config set-context --current --namespace=team'."""
    if bool(name) == current:
        raise CtlError("specify either a context name or --current")
    word = "modified"

    def change(config: dict[str, Any]) -> None:
        nonlocal name, word
        name = name or _require_current(config)
        if name not in entries(config, "contexts"):
            config["contexts"] = [*(config.get("contexts") or ()), {"name": name, "context": {}}]
            word = "created"
        _require(config, name).update({key: value for key, value in fields.items() if value})

    change_config(context, change)
    cli.echo(f'Context "{name}" {word}.')


@cli.command()
def delete_context(context: Context, name: str = cli.argument()) -> None:
    """Remove a context."""

    def change(config: dict[str, Any]) -> None:
        _require(config, name)
        config["contexts"] = [entry for entry in config["contexts"] if entry["name"] != name]

    path = change_config(context, change)
    cli.echo(f"deleted context {name} from {path}")


@cli.command()
def add_user(
    context: Context,
    name: str = cli.argument(),
    group: str = cli.option("--group", default="", metavar="NAME", help="Group of the user."),
) -> None:
    """Create a certificate and a context for a new user: 'ctl config add-user ann --group=staff'.

    Grant permissions with roles: 'ctl create rolebinding ann --clusterrole=view --user=ann'. The context is also added
    for kubectl: to the cluster's kubeconfig file, and to the files to which 'ctl up' has added the cluster.
    """
    layout = context.layout
    tls = layout.tls(f"user-{name}")
    issue_user(layout.pki, f"user-{name}", name, group)

    def change(config: dict[str, Any]) -> None:
        cluster = _require(config, _require_current(config))["cluster"]
        put(config, "users", name, {"client-certificate": str(tls.cert), "client-key": str(tls.key)})
        put(config, "contexts", name, {"cluster": cluster, "user": name, "namespace": "default"})

    change_config(context, change)
    cli.echo(f"user {name} created: use --context={name}, or 'ctl config use-context {name}'")
    if layout.kubeconfig.exists():
        change_merged([layout.kubeconfig], change)
        cli.echo(f"kubectl --kubeconfig={shlex.quote(str(layout.kubeconfig))} --context={shlex.quote(name)} get pods")
    for warning in cluster_kubeconfig.add_user(layout, name, tls):
        cli.echo(f"warning: {warning}", err=True)


config = cli.Group(
    "Select the cluster, user and namespace that commands use.",
    {
        "view": view,
        "current-context": current_context,
        "get-contexts": get_contexts,
        "use-context": use_context,
        "set-context": set_context,
        "rename-context": "knarr.ctl.kubectl.access.config_entries:rename_context",
        "get-clusters": "knarr.ctl.kubectl.access.config_entries:get_clusters",
        "get-users": "knarr.ctl.kubectl.access.config_entries:get_users",
        "set": "knarr.ctl.kubectl.access.config_entries:set_",
        "unset": "knarr.ctl.kubectl.access.config_entries:unset",
        "set-cluster": "knarr.ctl.kubectl.access.config_entries:set_cluster",
        "set-credentials": "knarr.ctl.kubectl.access.config_entries:set_credentials",
        "delete-cluster": "knarr.ctl.kubectl.access.config_entries:delete_cluster",
        "delete-user": "knarr.ctl.kubectl.access.config_entries:delete_user",
        "delete-context": delete_context,
        "add-user": add_user,
    },
)
