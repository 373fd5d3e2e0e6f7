"""``ctl certificate``: approves or denies certificate signing requests, and revokes certificates."""

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress

from knarr.control.api import errors, meta
from knarr.control.api.cluster.nodes import CONTROL_PLANE
from knarr.control.api.security import revocations
from knarr.control.api.security.nodecertificates import PREFIX
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Node
lazy from knarr.ctl.local.state.pki import identities
lazy from knarr.ctl.local.state.settings_file import read_settings

OPPOSITE = {"Approved": "Denied", "Denied": "Approved"}


@cluster_command()
async def approve(
    context: Context, client: Client, names: Sequence[str] = cli.argument(nargs=-1, required=True)
) -> None:
    """Approve certificate signing requests. Their signer then issues the certificates."""
    await _decide(client, names, "Approved")


@cluster_command()
async def deny(context: Context, client: Client, names: Sequence[str] = cli.argument(nargs=-1, required=True)) -> None:
    """Deny certificate signing requests. This cannot be undone."""
    await _decide(client, names, "Denied")


async def _decide(client: Client, names: Sequence[str], decision: str) -> None:
    for name in (name.rpartition("/")[2] for name in names):
        request = await client.get(CertificateSigningRequest, name)
        conditions = request.status.conditions
        if meta.condition_is(conditions, OPPOSITE[decision]):
            raise CtlError(f'certificate signing request "{name}" is already {OPPOSITE[decision]}')
        if not meta.condition_is(conditions, decision):
            message = f"This request was {decision.lower()} with ctl certificate."
            conditions.add(type=decision, status="True", reason=f"{decision}ByCtl", message=message)
            await client.update_approval(request)
        cli.echo(f"certificatesigningrequest.certificates.k8s.io/{name} {decision.lower()}")


@cluster_command()
async def revoke(
    context: Context, client: Client, names: Sequence[str] = cli.argument(nargs=-1, required=True)
) -> None:
    """Revoke all certificates issued so far to these users or nodes (node/NAME).

    Certificates issued later are valid. For the group system:masters and for control plane nodes, use 'ctl recover
    --new-keys' instead.
    """
    if client.is_http and not (version := (await client.version()).version).endswith("+knarr"):
        raise CtlError(f"revoking certificates needs knarr's API server, but this cluster runs Kubernetes {version}")
    users = [re.sub(r"^nodes?/", PREFIX, name) for name in names]
    control_planes = (await client.list(Node, label_selector=CONTROL_PLANE)).items
    privileged = {PREFIX + node.metadata.name for node in control_planes}
    if context.is_own_cluster():
        privileged |= {identity.user for identity in identities(read_settings(context.layout))}
    for user in users:
        if user in privileged or user == "kubernetes-admin":
            raise CtlError(f"anyone with the key of {user} may also have the CA's key: run 'ctl recover --new-keys'")
    await _record_revocations(client, users)
    for request in (await client.list(CertificateSigningRequest)).items:
        if request.spec.username in users:
            with suppress(errors.NotFound):
                await client.delete(CertificateSigningRequest, request.metadata.name)
    await _record_revocations(client, users)  # again, for certificates that were signed in the meantime
    time.sleep(1)  # noqa: ASYNC251 - certificates have whole seconds, and the next command may issue one
    for user in users:
        cli.echo(f"the certificates of {user} are revoked")


async def _record_revocations(client: Client, users: Sequence[str]) -> None:
    while True:
        try:
            config_map = await client.get(ConfigMap, revocations.NAME, revocations.NAMESPACE)
        except errors.NotFound:
            config_map = ConfigMap(metadata={"name": revocations.NAME, "namespace": revocations.NAMESPACE})
            config_map.data[revocations.KEY] = "{}"
        try:
            earlier = revocations.parse(config_map.data[revocations.KEY])
        except revocations.MalformedList as err:  # a new list would make the revoked certificates valid again
            raise CtlError(str(err)) from err
        revoked = {**earlier, **dict.fromkeys(users, int(time.time()))}
        config_map.data[revocations.KEY] = json.dumps(revoked, indent=2)
        with suppress(errors.Conflict, errors.AlreadyExists):
            await (client.update if config_map.metadata.resourceVersion else client.create)(config_map)
            return


certificate = cli.Group(
    "Approve or deny certificate signing requests, or revoke certificates.",
    {"approve": approve, "deny": deny, "revoke": revoke},
)
