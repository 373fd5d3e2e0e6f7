"""Reads the revisions of a Helm release from their Secrets, and repairs them after a failure.

- If helm was killed, the release stays pending and helm refuses to change it. ``unlock`` marks the revision as failed.
- If the first installation failed, helm would upgrade the release and skip its install hooks. ``forget`` deletes the
  history, which allows a new installation.

Neither repair deletes the release's objects. A new installation adopts them by their annotations.
"""

import gzip
import json
import zlib
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from knarr.control.api.meta import ApiObject
from knarr.control.client import Client, errors
from knarr.ctl.lib.errors import fail
from knarr.protos.k8s.core_v1_pb2 import Secret

RELEASE_NAME, RELEASE_NAMESPACE = "meta.helm.sh/release-name", "meta.helm.sh/release-namespace"
HISTORY_MAX = 10
"""The default of ``helm upgrade --history-max``."""

Record = dict[str, Any]
"""A revision as JSON, with ``manifest``, ``hooks``, ``chart``, ``config`` and ``info``."""


def is_revision(obj: object) -> bool:
    """Return whether an object is a Secret that stores a Helm release revision."""
    return isinstance(obj, Secret) and obj.type == "helm.sh/release.v1"


def release_of(obj: ApiObject) -> tuple[str, str]:
    """Return the namespace and name of the Helm release that owns an object, or two empty strings."""
    metadata = obj.metadata
    if is_revision(obj):
        return metadata.namespace, metadata.labels.get("name", "")
    return metadata.annotations.get(RELEASE_NAMESPACE, ""), metadata.annotations.get(RELEASE_NAME, "")


def record_of(revision: Secret) -> Record:
    """Decode the Helm release record in a revision's Secret. Raises CtlError."""
    try:
        return dict(json.loads(gzip.decompress(b64decode(revision.data["release"]))))
    except ValueError, OSError, EOFError, zlib.error:
        target = f"secret/{revision.metadata.name} -n {revision.metadata.namespace}"
        fail(f"a revision of a Helm release is damaged: delete it with 'ctl delete {target}'")


def status_of(revision: Secret) -> str:
    """The status that ``helm history`` shows."""
    return revision.metadata.labels.get("status", "")


@dataclass
class History:
    """The revisions of one release, oldest first. The methods raise ApiError."""

    client: Client
    namespace: str
    name: str
    revisions: list[Secret]

    @classmethod
    async def read(cls, client: Client, namespace: str, name: str) -> History:
        """Read the history of a release, which need not exist."""
        found = (await client.list(Secret, namespace, f"owner=helm,name={name}")).items
        # The server lists them by name, which puts revision 10 before revision 2.
        return cls(client, namespace, name, sorted(found, key=lambda item: int(item.metadata.labels["version"])))

    @property
    def deployed(self) -> Secret | None:
        """The last successfully deployed revision, or None if the release needs to be installed."""
        if self.revisions and status_of(self.revisions[-1]).startswith("uninstall"):
            return None
        return next((item for item in self.revisions[::-1] if status_of(item) in ("deployed", "superseded")), None)

    @property
    def failed(self) -> list[Secret]:
        """The most recent consecutive revisions that failed or were interrupted, oldest first."""
        return [*takewhile(lambda item: status_of(item).startswith(("failed", "pending")), self.revisions[::-1])][::-1]

    async def unlock(self) -> None:
        """Record a pending revision as failed. The helm process that created it must have exited."""
        for revision in (item for item in self.failed if status_of(item) != "failed"):
            record = record_of(revision)
            record["info"] |= {"status": "failed", "description": "Interrupted"}
            await self.rewrite(revision, record)

    async def rewrite(self, revision: Secret, record: Record) -> None:
        """Replace the content of a revision."""
        revision.data["release"] = b64encode(gzip.compress(json.dumps(record).encode()))
        revision.metadata.labels["status"] = record["info"]["status"]
        revision.CopyFrom(await self.client.update(revision))

    async def forget(self) -> None:
        """Delete the release's history, but keep the objects that it deployed."""
        while self.revisions:
            with suppress(errors.NotFound):
                await self.client.delete(Secret, self.revisions.pop(0).metadata.name, self.namespace)

    async def adopt(self, obj: ApiObject) -> None:
        """Add Helm's ownership label and annotations to an existing object, so that the release can adopt it."""
        annotations = {RELEASE_NAME: self.name, RELEASE_NAMESPACE: self.namespace}
        patch = {"metadata": {"labels": {"app.kubernetes.io/managed-by": "Helm"}, "annotations": annotations}}
        await self.client.patch(type(obj), obj.metadata.name, patch, obj.metadata.namespace)
