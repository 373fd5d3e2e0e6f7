"""``ctl token``: manages the tokens with which other hosts join the cluster."""

import time
from base64 import b64encode
from collections.abc import Sequence

from knarr.control.api import errors, meta
from knarr.control.api.formats.times import human_duration
from knarr.control.api.security import jointokens
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.membership.cluster_info import objects
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.ctl.local.membership import join_bundle, members

DAY_S = 86400.0
SIGNATURE_TIMEOUT_S = 30.0
"""How long to wait for a controller to sign a new token. This allows for a leader election, which can take 15 s."""
CONTROL_PLANE_TTL_S = 7200.0
"""How long the cluster's keys remain available to a new control plane, as with kubeadm."""


@cluster_command()
async def create(
    context: Context,
    client: Client,
    ttl: float | None = cli.option(
        "--ttl",
        type=parse_duration,
        default=None,
        metavar="TIME",
        help="Lifetime of the token; default 24h, or 2h with --control-plane. 0 means that it never expires.",
    ),
    description: str = cli.option("--description", default="", metavar="TEXT", help="Description of the token."),
    control_plane: bool = cli.option(
        "--control-plane",
        help="Join the other host as a control plane. Anyone who has the printed command can take over the cluster.",
    ),
) -> None:
    """Create a token, and print the command that joins another host to this cluster."""
    settings = read_settings(context.layout)
    if settings.joined:
        raise CtlError(f"this host is not a control plane: create the token on the host of {settings.joined}")
    if control_plane:
        settings.control_plane.require_replicas()
    if not settings.rest:
        raise CtlError("hosts join over the Kubernetes HTTP API, which is disabled: enable it with 'ctl up --rest'")
    if settings.node_ip.startswith("127."):
        raise CtlError("this host has no address that others can reach: connect it to a network, then run 'ctl up'")
    ca = (context.layout.pki / "ca.crt").read_bytes()
    servers = _api_servers(context, settings) if settings.members else ""
    for obj in objects(settings, b64encode(ca).decode(), servers):
        await _ensure(client, obj)
    token = jointokens.generate()
    if ttl is None:
        ttl = CONTROL_PLANE_TTL_S if control_plane else DAY_S
    expiry = int(time.time() + ttl) if ttl else None
    stored = await client.create(jointokens.to_secret(token, expiry, description))
    address = settings.at(settings.node_ip, "rest")
    command = f"ctl join {address} --token {token} --ca-hash {jointokens.hash_of_ca(ca)}"
    if control_plane:
        command += f" --control-plane --certificate-key {await _send_keys(context, client, settings, token, stored)}"
    if not await _is_signed(client, token):
        cli.echo("no controller has signed the token yet: if 'ctl join' rejects it, see 'ctl status'", err=True)
    cli.echo(command)


async def _is_signed(client: Client, token: jointokens.Token) -> bool:
    """Wait until a controller has signed the cluster-info ConfigMap with the token. Returns False on timeout."""
    deadline = time.monotonic() + SIGNATURE_TIMEOUT_S
    while time.monotonic() < deadline:
        info = await client.get(core.ConfigMap, jointokens.INFO, jointokens.INFO_NAMESPACE)
        if jointokens.SIGNATURE + token.id in info.data:
            return True
        time.sleep(0.2)  # noqa: ASYNC251 - there is no event loop
    return False


def _api_servers(context: Context, settings: Settings) -> str:
    return ",".join(members.api_servers(members.list_known(LocalCluster(context.layout, settings))))


async def _send_keys(
    context: Context, client: Client, settings: Settings, token: jointokens.Token, stored: core.Secret
) -> str:
    """Upload the encrypted keys and settings for a new control plane, and return the decryption key.

    This also makes the local store accept connections from peers.
    """
    layout = context.layout
    settings = members.enable_peers(LocalCluster(layout, settings), lambda line: cli.echo(line, err=True))
    names = members.format_members(members.list_known(LocalCluster(layout, settings))).split(",")
    key = join_bundle.new_key()
    sealed = join_bundle.seal(
        join_bundle.JoinBundle(join_bundle.read_files(layout), names, join_bundle.shared(settings)), key
    )
    for obj in join_bundle.objects(sealed, token, stored):
        await client.create(obj)
    return key


async def _ensure[Data: (core.Secret, core.ConfigMap)](client: Client, desired: Data) -> None:
    """Create or update an object."""
    try:
        await client.create(desired)
    except errors.AlreadyExists:
        current = await client.get(type(desired), desired.metadata.name, namespace=desired.metadata.namespace)
        changed = meta.copy_of(current)
        if isinstance(desired, core.ConfigMap):
            changed.data.update(desired.data)
        if changed != current:
            await client.update(changed)


@cluster_command()
async def list_(context: Context, client: Client) -> None:
    """List the tokens that are valid."""
    page = await client.list(core.Secret, jointokens.NAMESPACE, field_selector=f"type={jointokens.TYPE}")
    now = time.time()
    rows = []
    for secret in page.items:
        if token := jointokens.token_of(secret, "authentication", now):
            expiry = jointokens.expires_at(secret)
            remaining = "forever" if expiry is None else human_duration(expiry - now)
            rows.append(
                (str(token), remaining, secret.data["description"].decode() if "description" in secret.data else "")
            )
    cli.echo(render(("TOKEN", "VALID FOR", "DESCRIPTION"), rows), nl=False)


@cluster_command()
async def delete(
    context: Context, client: Client, tokens: Sequence[str] = cli.argument(nargs=-1, required=True)
) -> None:
    """Delete tokens, specified in full or by the ID before the dot. Hosts that have joined are not affected."""
    for text in tokens:
        id_ = text.partition(".")[0]
        if len(id_) != len("abcdef"):  # it may include the secret part
            raise CtlError("a token has the form abcdef.0123456789abcdef, and its ID is the part before the dot")
        await client.delete(core.Secret, jointokens.PREFIX + id_, jointokens.NAMESPACE)
        cli.echo(f"token {id_} deleted")


token = cli.Group(
    "Create, list and delete the tokens with which other hosts join the cluster.",
    {"create": create, "list": list_, "delete": delete},
)
