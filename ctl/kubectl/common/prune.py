"""Deletes the objects that a command replaces, and those that ``ctl apply --prune`` no longer finds in the files."""

import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind, by_message, by_name, message_type
from knarr.control.client import Client, errors
from knarr.control.commands.apply import LAST_APPLIED
from knarr.control.commands.listing import list_all
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.output import dry_run_note
from knarr.ctl.client.objects.resources import full_name
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

DEFAULT_PRUNE_KINDS = (
    *("configmaps", "endpoints", "namespaces", "persistentvolumeclaims", "persistentvolumes", "pods"),
    *("replicationcontrollers", "secrets", "services", "jobs", "cronjobs", "ingresses", "daemonsets", "deployments"),
    *("replicasets", "statefulsets"),
)
"""The kinds that are pruned by default, as with kubectl."""


@dataclass(frozen=True)
class Deletion:
    """The values of the deletion flags ``--cascade``, ``--grace-period``, ``--wait`` and ``--timeout``."""

    cascade: str = "background"
    grace_period: int = -1
    wait: bool = False
    timeout: str = "0s"

    def given_flags(self) -> dict[str, bool]:
        """Map each flag's name to whether its value differs from the default."""
        return {f"--{name.replace('_', '-')}": value != getattr(Deletion, name) for name, value in vars(self).items()}

    async def delete(self, client: Client, obj: ApiObject, waits: bool = False) -> None:
        """Delete the object if it exists. With ``waits`` or ``--wait``, wait until it is gone, or raise CtlError."""
        deleted = await self.start(client, obj)
        if deleted is not None and (waits or self.wait):
            await self.wait_for(client, obj, deleted.metadata.uid)

    async def start(self, client: Client, obj: ApiObject) -> ApiObject | None:
        """Request the deletion of an object. Return its last version, or None if it does not exist."""
        name, namespace = obj.metadata.name, obj.metadata.namespace
        grace_s = None if self.grace_period < 0 else self.grace_period
        try:
            return await client.delete(type(obj), name, namespace, grace_s, self.cascade.capitalize())
        except errors.NotFound:
            return None

    async def wait_for(self, client: Client, obj: ApiObject, uid: str) -> None:
        """Wait until the deleted object with this name and ``uid`` is gone. Raises CtlError after ``--timeout``."""
        target = Target(by_message(obj), obj.metadata.name, obj.metadata.namespace)
        limit_s = parse_duration(self.timeout)
        deadline = time.monotonic() + limit_s if limit_s else math.inf
        try:
            await wait_until_gone(client, target, uid, deadline)
        except TimeoutError as err:
            raise CtlError(f"timed out waiting for the deletion of {full_name(obj)}: {err}") from None


async def prune_objects(
    client: Client,
    applied: Sequence[Any],
    selector: str,
    allowed: Sequence[str],
    has_namespace: bool,
    dry_run: str,
    output_format: str,
    rules: Deletion,
) -> None:
    """Delete previously applied objects that match ``selector`` and are not in ``applied``.

    If the user specified a namespace (``has_namespace``), cluster-scoped objects are never deleted.
    """
    applied_uids = {obj.metadata.uid for obj in applied}
    namespaces = sorted({obj.metadata.namespace for obj in applied} - {""})
    pruned = []
    for kind in _kinds(allowed):
        if has_namespace and not kind.namespaced:
            continue
        for namespace in namespaces if kind.namespaced else [""]:
            for obj in await list_all(client, kind, namespace, selector):
                if obj.metadata.uid in applied_uids or LAST_APPLIED not in obj.metadata.annotations:
                    continue
                if dry_run == "none":
                    await rules.start(client, obj)
                    pruned.append(obj)
                if not output_format:
                    cli.echo(f"{full_name(obj)} pruned{dry_run_note(dry_run)}")
    if rules.wait:  # only now, because a claim stays until the pods that use it are deleted
        for obj in pruned:
            await rules.wait_for(client, obj, obj.metadata.uid)


def _kinds(allowed: Sequence[str]) -> Iterator[Kind]:
    """Yield the kinds listed in ``--prune-allowlist``, or else the default kinds to prune. Raises CtlError."""
    if not allowed:
        yield from map(by_name, DEFAULT_PRUNE_KINDS)
    for text in (part for argument in allowed for part in argument.split(",")):
        version, _, kind = text.rpartition("/")
        if version.count("/") != 1:
            raise CtlError(f"invalid GroupVersionKind format: {text}, please follow <group/version/kind>")
        try:
            yield by_message(message_type(version.removeprefix("core/").removeprefix("/"), kind)())
        except UnknownKind as err:
            raise CtlError(str(err)) from err
