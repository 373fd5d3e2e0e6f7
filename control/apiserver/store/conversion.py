"""Conversion webhooks, which convert the objects of a custom kind between its versions.

Objects are stored in the definition's storage version, and converted when they are written or read in another one.
The watch caches hold them in the storage version until they are read.
"""

import uuid
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.custom.conversion import build_review, document, parse_response, version_of
from knarr.control.api.custom.normalization import normalize
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.store.encryption import Encryptor
from knarr.control.apiserver.store.preconditions import NOTHING, Basis
from knarr.control.apiserver.store.storage import Changed, KeyPage, Past, Storage, Stored
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.raftstore.client import Client

TIMEOUT_S = 30


def has_webhook(kind: Kind) -> bool:
    """Whether a webhook converts the objects of a kind."""
    return kind.custom is not None and kind.custom.conversion is not None


class ConvertingStorage(Storage):
    """A Storage that calls conversion webhooks to convert custom objects to and from the storage version."""

    def __init__(self, etcd: Client, encryptor: Encryptor, client: WebhookClient) -> None:
        super().__init__(etcd, encryptor)
        self._webhook_client = client

    async def get(self, kind: Kind, key: str) -> Stored | None:
        """Return the object at ``key``, or None, using a linearizable read."""
        return await self._convert_one(kind, await super().get(kind, key))

    async def get_at(self, kind: Kind, key: str, revision: int) -> Stored | None:
        """The object at ``key`` as it was at ``revision``. Raises Expired."""
        return await self._convert_one(kind, await super().get_at(kind, key, revision))

    async def history(self, kind: Kind, key: str) -> tuple[list[Past], int]:
        """Return the retained versions of the object at ``key``, and the store's oldest revision."""
        versions, oldest = await super().history(kind, key)
        return [past._replace(stored=await self._convert_one(kind, past.stored)) for past in versions], oldest

    async def create(self, kind: Kind, key: str, obj: ApiObject, lease: int = 0, basis: Basis = NOTHING) -> int:
        """Store a new object and return its revision. Raises KeyExists or Outdated."""
        return await super().create(kind, key, await self._to_store(kind, obj), lease, basis)

    async def replace(
        self, kind: Kind, key: str, obj: ApiObject, revision: int, lease: int = 0, basis: Basis = NOTHING
    ) -> int:
        """Overwrite ``key`` if it is still at ``revision``, and return the new revision. Raises Changed or Outdated."""
        try:
            return await super().replace(kind, key, await self._to_store(kind, obj), revision, lease, basis)
        except Changed as err:
            raise Changed(await self._convert_one(kind, err.current)) from err

    async def delete(self, kind: Kind, key: str, revision: int, basis: Basis = NOTHING) -> int:
        """Delete ``key`` if it is still at ``revision``, and return the revision of the deletion.

        Raises Changed or Outdated.
        """
        try:
            return await super().delete(kind, key, revision, basis)
        except Changed as err:
            raise Changed(await self._convert_one(kind, err.current)) from err

    async def page(self, kind: Kind, prefix: str, start: str, limit: int, revision: int) -> KeyPage:
        """Return up to ``limit`` objects as of ``revision``, beginning at key ``start``. Raises Expired."""
        page = await super().page(kind, prefix, start, limit, revision)
        return replace(page, items=await self._convert_all(kind, page.items))

    async def _convert_one(self, kind: Kind, stored: Stored | None) -> Stored | None:
        return (await self._convert_all(kind, [stored]))[0] if stored is not None else None

    async def _convert_all(self, kind: Kind, items: list[Stored]) -> list[Stored]:
        if kind.custom is None or not has_webhook(kind):
            return items
        current = f"{kind.group}/{kind.custom.storage}"
        objs = await self.convert(kind, [item.obj for item in items])
        return [
            replace(item, obj=obj, is_stale=item.is_stale or version_of(kind, item.obj) != current)
            for item, obj in zip(items, objs, strict=True)
        ]

    async def convert(self, kind: Kind, objs: Sequence[Any]) -> list[Any]:
        """Convert objects to the API version of ``kind``."""
        return await convert(self._webhook_client, kind, objs)

    async def _to_store(self, kind: Kind, obj: ApiObject) -> ApiObject:
        if kind.custom is None or not has_webhook(kind) or kind.version == kind.custom.storage:
            return obj
        storage_version = f"{kind.group}/{kind.custom.storage}"
        results = await _call_webhook(self._webhook_client, kind, [await compute(document, kind, obj)], storage_version)
        message = kind.custom.versions[storage_version]
        stored: ApiObject = await compute(lambda data: from_json(data, message, unknown=[]), results[0])
        return stored


async def convert(client: WebhookClient, kind: Kind, objs: Sequence[Any]) -> list[Any]:
    """Convert objects to the API version of ``kind``, with at most one webhook call."""
    others = [await compute(document, kind, obj) for obj in objs if not isinstance(obj, kind.message)]
    results = iter(await _call_webhook(client, kind, others, kind.api_version) if others else ())
    return [obj if isinstance(obj, kind.message) else await compute(_read, kind, next(results)) for obj in objs]


async def _call_webhook(
    client: WebhookClient, kind: Kind, objects: list[dict[str, Any]], api_version: str
) -> list[dict[str, Any]]:
    """Call the conversion webhook to convert objects to ``api_version``. Raises InternalError."""
    assert kind.custom is not None and kind.custom.conversion is not None
    webhook = kind.custom.conversion
    review = build_review(webhook.conversionReviewVersions, api_version, str(uuid.uuid4()), objects)
    try:
        return parse_response(review, await client.send(webhook.clientConfig, TIMEOUT_S, review))
    except (OSError, ValueError, errors.ApiError) as err:
        cause = err.message if isinstance(err, errors.ApiError) else str(err) or type(err).__name__
        source = f"{objects[0]['apiVersion']}, Kind={kind.kind}"
        raise errors.InternalError(f"conversion webhook for {source} failed: {cause}") from err


def _read(kind: Kind, data: dict[str, Any]) -> Any:
    try:
        obj = from_json(data, kind.message, unknown=[], kind=kind)
    except DecodeError as err:
        raise errors.InternalError(f"the conversion webhook returned an invalid {kind.kind}: {err}") from err
    normalize(kind, obj)
    return obj
