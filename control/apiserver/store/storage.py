"""Store objects in any etcd as Kubernetes does: key ``/registry/...``, value the ``k8s\\0`` envelope.

An object's resourceVersion is its key's mod_revision; it is never stored inside. Every write is one transaction that
compares mod_revision, so a lost update is impossible. Source: apiserver, storage/etcd3.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.concurrency.offload import compute
from knarr.control.api.codec import MAGIC, DecodeError, from_envelope, from_json, parse_json, to_envelope, to_json
from knarr.control.api.custom.normalization import normalize
from knarr.control.api.errors import BadRequest, Expired, InternalError, Timeout, TooLarge, Unavailable
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.scalars import canonical
from knarr.control.apiserver.store.encryption import Encryptor
from knarr.control.apiserver.store.journal import Journal
from knarr.control.apiserver.store.preconditions import NOTHING, Basis, Companion, Outdated
from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.protos.etcd.rpc_pb2 import RequestOp, StatusResponse, TxnResponse
from knarr.raftstore.client import Client, compare_mod, op_delete, op_put, op_range, prefix_end
from knarr.raftstore.client import errors as etcd_errors

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

ROOT = b"/registry/"
COMPACTION_KEY = b"/registry/.compact"
"""The key that coordinates compaction. It is under /registry/, so that writing it advances the caches' revision."""
TABLES = "/registry/.tables/"
"""The prefix of the empty marker keys whose revisions reveal concurrent changes to shared state, such as quota usage.
"""
NO_ENCRYPTION = Encryptor()
PAGE = 500
"""The number of keys to fetch per request when reading a large range."""
STATUS_S = 1.0
"""Timeout for checking whether the store's disk is full."""


class KeyExists(Exception):
    """Raised when an object cannot be created because its storage key already exists."""


class ObjectTooLarge(BadRequest):
    """Raised when an object exceeds the store's size limit."""


class Changed(Exception):
    """Raised when a key is not at the revision that a write expected. ``current`` is the stored object, or None."""

    def __init__(self, current: Stored | None) -> None:
        super().__init__("the object changed")
        self.current = current


@dataclass(slots=True)
class Stored:
    """An object read from the store, with its key and revision."""

    key: str
    obj: Any
    revision: int
    is_stale: bool = False
    """Whether the object should be rewritten because the encryption key or storage version has changed."""
    created: int = 0
    """The revision at which the object was created."""
    _serialized: tuple[Any, bytes] | None = field(default=None, init=False, repr=False, compare=False)

    def shrink(self) -> None:
        """Replace the object with its serialized form, which takes a quarter of the memory.

        Later accesses parse it again.
        """
        if self._serialized is None:
            self._serialized = type(self.obj), self.obj.SerializeToString()
            del self.obj

    def __getattr__(self, name: str) -> Any:
        """Parse ``obj`` on demand if it is kept in serialized form. A property would also slow down normal access."""
        if name != "obj" or self._serialized is None:
            raise AttributeError(name)
        cls, data = self._serialized
        return cls.FromString(data)


@dataclass(frozen=True)
class KeyPage:
    """A page of a range: the objects, the revision they were read at, whether more follow, and the total count."""

    items: list[Stored]
    revision: int
    more: bool
    count: int


def key_of(kind: Kind, namespace: str, name: str) -> str:
    """The key of an object: ``/registry/pods/default/web``, ``/registry/minions/n1``."""
    return kind.registry_prefix + (f"{namespace}/{name}" if kind.namespaced else name)


def prefix_of(kind: Kind, namespace: str = "") -> str:
    """Return the storage key prefix of a kind, optionally limited to one namespace."""
    return kind.registry_prefix + (f"{namespace}/" if namespace and kind.namespaced else "")


def decode(kind: Kind, kv: KeyValue, encryptor: Encryptor = NO_ENCRYPTION) -> Stored:
    """Decode the object in an etcd key-value pair. Raises codec.DecodeError if the value is not a valid object."""
    key = kv.key.decode()
    value, is_stale = encryptor.open(kind, key, kv.value)
    if value.startswith(MAGIC):
        obj = from_envelope(value, kind.message)
    else:
        data = parse_json(value)
        if kind.custom and isinstance(data, dict):
            is_stale = is_stale or data.get("apiVersion") != f"{kind.group}/{kind.custom.storage}"
        obj = _from_json(kind, data)
    if not isinstance(obj, kind.message) and not (kind.custom and type(obj) in kind.custom.versions.values()):
        raise DecodeError([("kind", f"{key} holds a {obj.DESCRIPTOR.full_name}, not a {kind.kind}")])
    obj.metadata.resourceVersion = str(kv.mod_revision)
    return Stored(key, obj, kv.mod_revision, is_stale, kv.create_revision)


def _from_json(kind: Kind, data: Any) -> Any:
    """Decode a stored JSON object, applying the schema of the requested version.

    If the kind has a conversion webhook, the object is returned unconverted in its stored version.
    """
    if kind.custom and isinstance(data, dict):
        stored_as = kind.custom.versions.get(str(data.get("apiVersion")), kind.message)
        if stored_as is not kind.message:
            return from_json(data, stored_as, unknown=[])
        data["apiVersion"] = kind.api_version
    obj = from_json(data, kind.message, unknown=[], kind=kind)
    with suppress(TooLarge):  # the object must stay readable even if a newer schema's defaults make it too large
        normalize(kind, obj)
    return obj


def encode(kind: Kind, obj: ApiObject) -> bytes:
    """Serialize an object for storage, leaving out its resourceVersion."""
    copy: Any = type(obj)()
    copy.CopyFrom(obj)
    copy.metadata.ClearField("resourceVersion")
    copy.metadata.ClearField("selfLink")
    if not kind.custom and not kind.stored_as_json:
        return to_envelope(copy)
    data = to_json(copy)
    if kind.custom:
        data |= {"apiVersion": f"{kind.group}/{kind.custom.storage}", "kind": kind.kind}
    return canonical(data)


def _table(name: str) -> bytes:
    return f"{TABLES}{name}".encode()


def translate(err: etcd_errors.EtcdError) -> Exception:
    """Convert an etcd error to an ApiError."""
    if isinstance(err, etcd_errors.Compacted):
        return Expired("the resource version is too old: the store has compacted it; list again")
    if isinstance(err, etcd_errors.TooLarge | etcd_errors.MessageTooLarge):
        return ObjectTooLarge(f"the object is larger than the store accepts: make it smaller, or split it ({err})")
    if isinstance(err, etcd_errors.RequestTimeout):
        return Timeout(f"the store did not respond in time: {err}")
    return Unavailable(f"the store cannot be used: {err}")


class Past(NamedTuple):
    """A past version of an object. ``stored`` is None if this version is a deletion."""

    revision: int
    stored: Stored | None


class Storage:
    """Reads and writes objects in etcd.

    Store failures raise ApiError, and conflicts with concurrent writes raise KeyExists or Changed.
    """

    def __init__(self, etcd: Client, encryptor: Encryptor = NO_ENCRYPTION) -> None:
        self._etcd = etcd
        self._encryptor = encryptor
        self.journal = Journal(etcd)

    async def get(self, kind: Kind, key: str) -> Stored | None:
        """Return the object at ``key``, or None, using a linearizable read."""
        try:
            response = await self._etcd.range(key.encode())
        except etcd_errors.EtcdError as err:
            raise translate(err) from err
        return await self._first(kind, response.kvs)

    async def revision(self) -> int:
        """Return the store's current revision, which includes every acknowledged write."""
        try:
            return (await self._etcd.range(ROOT, count_only=True)).header.revision
        except etcd_errors.EtcdError as err:
            raise translate(err) from err

    async def status(self) -> StatusResponse:
        """Return the status of the connected store member. This works even if the store has no leader."""
        try:
            return await self._etcd.status()
        except etcd_errors.EtcdError as err:
            raise translate(err) from err

    async def disk_trouble(self) -> str:
        """Return the store's "disk full" message, or an empty string if there is none."""
        return await self._etcd.disk_trouble(STATUS_S)

    async def create(self, kind: Kind, key: str, obj: ApiObject, lease: int = 0, basis: Basis = NOTHING) -> int:
        """Store a new object and return its revision. Raises KeyExists or Outdated."""
        name = key.encode()
        value = self._encryptor.seal(kind, key, await compute(encode, kind, obj))
        started_at = monotonic()
        response = await self._txn(name, 0, op_put(name, value, lease=lease), basis)
        if not response.succeeded:
            if response.responses[0].response_range.kvs:
                raise KeyExists(key)
            raise Outdated(response.header.revision)
        revision: int = response.header.revision
        self.journal.note(kind, key, revision, "create", monotonic() - started_at)
        return revision

    async def replace(
        self, kind: Kind, key: str, obj: ApiObject, revision: int, lease: int = 0, basis: Basis = NOTHING
    ) -> int:
        """Overwrite ``key`` if it is still at ``revision``, and return the new revision. Raises Changed or Outdated."""
        name = key.encode()
        value = self._encryptor.seal(kind, key, await compute(encode, kind, obj))
        started_at = monotonic()
        response = await self._txn(name, revision, op_put(name, value, lease=lease), basis)
        written = await self._check_txn(kind, response, revision)
        self.journal.note(kind, key, written, "update", monotonic() - started_at)
        return written

    async def delete(self, kind: Kind, key: str, revision: int, basis: Basis = NOTHING) -> int:
        """Delete ``key`` if it is still at ``revision``, and return the revision of the deletion.

        Raises Changed or Outdated.
        """
        name = key.encode()
        started_at = monotonic()
        written = await self._check_txn(kind, await self._txn(name, revision, op_delete(name), basis), revision)
        self.journal.note(kind, key, written, "delete", monotonic() - started_at)
        return written

    async def history(self, kind: Kind, key: str) -> tuple[list[Past], int]:
        """Return the retained versions of the object at ``key``, and the store's oldest revision.

        Versions that cannot be decoded are skipped, so that the remaining versions can be used to repair the object.
        """
        oldest = await self.oldest()
        try:
            events = await self._etcd.history(key.encode(), oldest)
        except etcd_errors.EtcdError as err:
            raise translate(err) from err
        first = await self.get_at(kind, key, oldest) if oldest > 1 else None
        past = [Past(first.revision, first)] if first is not None and first.revision < oldest else []
        for event in events:
            with suppress(DecodeError):
                exists = event.type != event.DELETE
                stored = await compute(decode, kind, event.kv, self._encryptor) if exists else None
                past.append(Past(event.kv.mod_revision, stored))
        return past, oldest

    async def oldest(self) -> int:
        """The oldest revision that can be read."""
        try:
            await self._etcd.history(COMPACTION_KEY, 1)
        except etcd_errors.Compacted as err:
            return err.compact_revision
        except etcd_errors.EtcdError as err:
            raise translate(err) from err
        return 1

    async def get_at(self, kind: Kind, key: str, revision: int) -> Stored | None:
        """The object at ``key`` as it was at ``revision``. Raises Expired."""
        try:
            return await self._first(kind, (await self._etcd.range(key.encode(), revision=revision)).kvs)
        except etcd_errors.EtcdError as err:
            raise translate(err) from err

    async def page(self, kind: Kind, prefix: str, start: str, limit: int, revision: int) -> KeyPage:
        """Return up to ``limit`` objects as of ``revision``, beginning at key ``start``. Raises Expired."""
        try:
            response = await self._etcd.range(
                start.encode(), prefix_end(prefix.encode()), revision=revision, limit=limit
            )
        except etcd_errors.EtcdError as err:
            raise translate(err) from err
        items = [await compute(self._decode, kind, kv) for kv in response.kvs]
        return KeyPage(items, revision or response.header.revision, response.more, response.count)

    async def grant_lease(self, ttl_s: int) -> int:
        """Create an etcd lease whose keys are deleted after ``ttl_s`` seconds, and return the lease ID."""
        try:
            return (await self._etcd.lease_grant(ttl_s)).ID
        except etcd_errors.EtcdError as err:
            raise translate(err) from err

    async def revoke_lease(self, lease: int) -> None:
        """Delete a store lease and its keys, unless it has expired."""
        try:
            await self._etcd.lease_revoke(lease)
        except etcd_errors.LeaseNotFound:
            return
        except etcd_errors.EtcdError as err:
            raise translate(err) from err

    async def _txn(self, key: bytes, revision: int, op: RequestOp, basis: Basis) -> TxnResponse:
        conditions = [
            compare_mod(key, "=", revision),
            *(compare_mod(_table(name), "<", seen + 1) for name, seen in basis.tables.items()),
            *(compare_mod(name.encode(), "=", seen) for name, seen in basis.unchanged.items()),
            *(compare_mod(companion.key.encode(), "=", companion.revision) for companion in basis.companions),
        ]
        effects = [
            op,
            *(op_put(_table(name), b"") for name in basis.written),
            *map(self._companion, basis.companions),
            *(op_delete(_table(name)) for name in basis.ended),
        ]
        try:
            return await self._etcd.txn(conditions, effects, [op_range(key)])
        except etcd_errors.EtcdError as err:
            failure = translate(err)
            if isinstance(failure, Timeout | Unavailable) and (disk_error := await self.disk_trouble()):
                failure = type(failure)(f"{disk_error}; this change may still happen when there is space again")
            raise failure from err

    def _companion(self, companion: Companion) -> RequestOp:
        name = companion.key.encode()
        if companion.obj is None:
            return op_delete(name)
        return op_put(
            name,
            self._encryptor.seal(companion.kind, companion.key, encode(companion.kind, companion.obj)),
            lease=companion.lease,
        )

    async def _check_txn(self, kind: Kind, response: TxnResponse, expected: int) -> int:
        if not response.succeeded:
            current = await self._first(kind, response.responses[0].response_range.kvs)
            if current is not None and current.revision == expected:
                raise Outdated(response.header.revision)
            raise Changed(current)
        revision: int = response.header.revision
        return revision

    async def _first(self, kind: Kind, kvs: Sequence[KeyValue]) -> Stored | None:
        return await compute(self._decode, kind, kvs[0]) if kvs else None

    def _decode(self, kind: Kind, kv: KeyValue) -> Stored:
        """Decode a key-value pair. Raises InternalError with the key if its bytes are not an object."""
        try:
            return decode(kind, kv, self._encryptor)
        except DecodeError as err:
            name = kv.key.decode(errors="replace")
            raise InternalError(
                f"the store's bytes at {name} are not a {kind.kind}: repair or delete the key ({err})"
            ) from err
