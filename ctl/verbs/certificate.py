"""``ctl certificate``: decides on requests for certificates, and revokes certificates."""

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress

from control.api import errors, meta, revocations
from control.api.nodecertificates import PREFIX
from control.api.nodes import CONTROL_PLANE
from control.client import Client
from ctl.command import cluster_command
from ctl.connecting.context import Context
from ctl.errors import CtlError
from ctl.parsing import cli
from protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from protos.k8s.core_v1_pb2 import ConfigMap, Node

OPPOSITE = {"Approved": "Denied", "Denied": "Approved"}


@cluster_command()
@cli.argument("names", nargs=-1, required=True)
async def approve(context: Context, client: Client, names: Sequence[str]) -> None:
    """Approve requests for certificates. Their signer then issues the certificates."""
    await _decide(client, names, "Approved")


@cluster_command()
@cli.argument("names", nargs=-1, required=True)
async def deny(context: Context, client: Client, names: Sequence[str]) -> None:
    """Deny requests for certificates. This is final."""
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
@cli.argument("names", nargs=-1, required=True)
async def revoke(context: Context, client: Client, names: Sequence[str]) -> None:
    """Make the API refuse all certificates that these users or nodes (node/NAME) have got so far.

    Certificates issued later work. Those of the group system:masters and of control planes need 'ctl recover
    --new-keys' instead.
    """
    users = [re.sub(r"^nodes?/", PREFIX, name) for name in names]
    planes = (await client.list(Node, label_selector=CONTROL_PLANE)).items
    fixed = {PREFIX + node.metadata.name for node in planes}
    if context.is_own_cluster():
        from ctl.local.state.pki import identities
        from ctl.local.state.settings import read_settings

        fixed |= {each.user for each in identities(read_settings(context.layout))}
    for user in users:
        if user in fixed or user == "kubernetes-admin":
            raise CtlError(f"whoever has the key of {user} may have the CA's, too: run 'ctl recover --new-keys'")
    await _list_as_revoked(client, users)
    for request in (await client.list(CertificateSigningRequest)).items:
        if request.spec.username in users:
            with suppress(errors.NotFound):
                await client.delete(CertificateSigningRequest, request.metadata.name)
    await _list_as_revoked(client, users)  # again, for certificates that were signed meanwhile
    time.sleep(1)  # noqa: ASYNC251 - certificates have whole seconds, and the next command may issue one
    for user in users:
        cli.echo(f"the certificates of {user} are revoked")


async def _list_as_revoked(client: Client, users: Sequence[str]) -> None:
    while True:
        try:
            listed = await client.get(ConfigMap, revocations.NAME, revocations.NAMESPACE)
        except errors.NotFound:
            listed = ConfigMap(metadata={"name": revocations.NAME, "namespace": revocations.NAMESPACE})
        revoked = {**revocations.parse(listed.data[revocations.KEY]), **dict.fromkeys(users, int(time.time()))}
        listed.data[revocations.KEY] = json.dumps(revoked, indent=2)
        with suppress(errors.Conflict, errors.AlreadyExists):
            await (client.update if listed.metadata.resourceVersion else client.create)(listed)
            return


certificate = cli.Group(
    "Approve or deny requests for certificates, or revoke certificates.",
    {"approve": approve, "deny": deny, "revoke": revoke},
)
