"""All verbs for every kind: besides those of Reader and Writer, updates, patches and whole collections."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from control.api import errors, meta, times
from control.api.kind import Kind
from control.api.kinds import by_kind
from control.api.scalars import JSON
from control.apiserver.admission import strategy
from control.apiserver.admission.webhooks import connection
from control.apiserver.auth.authorization import Attributes, authorize
from control.apiserver.objects import apply, ownership, patching, scale
from control.apiserver.objects.reading import Listing, Selection, require_scale
from control.apiserver.objects.writing import NOW, WRITE_TRIES, DeleteOptions, WriteOptions, Writer, settle_namespace
from control.apiserver.requests import audit
from control.apiserver.store.identity import LOCAL, User
from knarr.offload import compute
from protos.k8s.autoscaling_v1_pb2 import Scale

if TYPE_CHECKING:
    from collections.abc import Callable

    from protos.k8s.core_v1_pb2 import Node
    from raftstore.client import Client

DELETIONS_AT_ONCE = 16
"""How many objects of a collection are deleted at once: the store writes them to its disk together."""
_SCALE = replace(by_kind("apps/v1", "Deployment"), group="autoscaling", version="v1", kind="Scale", plural="scales")


class Registry(Writer):
    """Every verb on every kind, over one store and its watch caches."""

    kubelet_of: "Callable[[Node], Any] | None" = None
    """Returns the ``Kubelet`` of a node. ``main.py`` sets it."""
    client_ca: Path | None = None
    """The CA of client certificates. ``main.py`` sets it."""
    store: "Client"
    """The store, for keys that are no objects. ``main.py`` sets it."""

    async def update(
        self,
        obj: Any,
        subresource: str = "",
        user: User = LOCAL,
        dry_run: bool = False,
        namespace: str = "",
        only_status: bool = False,
    ) -> Any:
        """Replace an object, or its status. Raises NotFound, Conflict, Invalid.

        Like Kubernetes, a write of the status also replaces labels and the like, unless ``only_status``.
        """
        audit.carried(obj)
        kind, wanted = self._kind_of(obj), meta.copy_of(obj)
        settle_namespace(kind, wanted, namespace)

        def replaced(old: Any) -> Any:
            new = meta.copy_of(wanted)
            keeps_marks = only_status or not wanted.metadata.resourceVersion
            if subresource == "status" and not kind.custom and keeps_marks:
                # Without a resourceVersion, the labels and the like may be out of date: keep the stored ones.
                strategy.set_marks(new.metadata, old.metadata)
            return new

        name, namespace = wanted.metadata.name, wanted.metadata.namespace
        return await self.change(kind, namespace, name, replaced, WriteOptions(subresource, user, dry_run))

    async def update_scale(self, kind: Kind, wanted: Scale, user: User = LOCAL, dry_run: bool = False) -> Scale:
        """Set the replicas of a workload. Raises NotFound, Conflict, Invalid."""
        require_scale(kind)

        def scaled(old: Any) -> Any:
            new = meta.copy_of(old)
            scale.set_replicas(kind, new, wanted.spec.replicas)
            new.metadata.resourceVersion = wanted.metadata.resourceVersion
            new.metadata.uid = wanted.metadata.uid or new.metadata.uid
            ownership.record_scale(kind, old, new, user.manager, wanted.spec.replicas)
            return new

        named = wanted.metadata.namespace, wanted.metadata.name
        obj = await self.change(kind, *named, scaled, WriteOptions("", user, dry_run, owned=True))
        return scale.to_scale(kind, obj)

    async def patch(
        self,
        kind: Kind,
        namespace: str,
        name: str,
        patch_type: str,
        body: JSON,
        subresource: str = "",
        user: User = LOCAL,
        dry_run: bool = False,
        unknown: patching.Unknown | None = None,
    ) -> Any:
        """Change part of an object, its status or its scale. Raises NotFound, BadRequest, Conflict, Invalid.

        ``unknown`` receives the unknown fields; without it, they are refused. For server-side apply see :meth:`apply`.
        """
        audit.carried(body)
        if subresource == "scale":
            return await self._patch_scale(kind, namespace, name, patch_type, body, user, dry_run)

        def patched(old: Any) -> Any:
            new = patching.apply_patch(kind, old, patch_type, body, unknown)
            if new.metadata.resourceVersion == old.metadata.resourceVersion and not patching.names_version(body):
                new.metadata.resourceVersion = ""
            return new

        return await self.change(kind, namespace, name, patched, WriteOptions(subresource, user, dry_run))

    async def apply(
        self,
        kind: Kind,
        namespace: str,
        name: str,
        config: JSON,
        subresource: str = "",
        user: User = LOCAL,
        dry_run: bool = False,
        force: bool = False,
    ) -> tuple[Any, bool]:
        """Server-side apply: set the fields of ``config`` and make ``user.manager`` their owner.

        Returns the object and whether it is new. Raises BadRequest, Invalid, Forbidden when it would be new and
        ``user`` may not create it, and Conflict when others own the fields and ``force`` is not set.
        """
        audit.carried(config)
        is_scale = subresource == "scale"
        apply.check_config(_SCALE if is_scale else kind, name, config)
        if is_scale:
            require_scale(kind)
            config = scale.config_of(kind, config)

        def applied(old: Any) -> Any:
            new = apply.apply(kind, old, config, user.manager, force, subresource, times.now().seconds)
            new.metadata.name = name
            if not patching.names_version(config):
                new.metadata.resourceVersion = ""
            return new

        options = WriteOptions("" if is_scale else subresource, user, dry_run, owned=True)
        if is_scale:
            return scale.to_scale(kind, await self.change(kind, namespace, name, applied, options)), False
        for _ in range(WRITE_TRIES):
            try:
                return await self.change(kind, namespace, name, applied, options), False
            except errors.NotFound:
                if subresource:
                    raise
            authorize(user, Attributes.of("create", kind, namespace, name), self.feed)
            try:
                return await self._create_with(await compute(applied, None), namespace, options), True
            except errors.AlreadyExists:
                continue
        raise errors.conflict(kind, name, errors.MODIFIED)

    async def _patch_scale(
        self, kind: Kind, namespace: str, name: str, patch_type: str, body: JSON, user: User, dry_run: bool
    ) -> Scale:
        if patch_type == "strategic" and isinstance(body, dict):  # some clients name the kind of the parent
            body = {key: value for key, value in body.items() if key not in ("apiVersion", "kind")}
        for _ in range(WRITE_TRIES):
            before = await self.get_scale(kind, namespace, name)
            wanted = await compute(patching.apply_patch, _SCALE, before, patch_type, body)
            try:
                return await self.update_scale(kind, wanted, user, dry_run)
            except errors.Conflict:
                if patching.names_version(body):
                    raise
        raise errors.conflict(kind, name, errors.MODIFIED)

    async def connect(
        self, kind: Kind, namespace: str, name: str, subresource: str, user: User, options: dict[str, JSON]
    ) -> None:
        """Ask the webhooks whether a stream may be opened, such as an exec. Raises the ApiError of one that refuses."""
        request = connection(kind, namespace, name, subresource, user, options)
        await self.webhooks.mutate(request)
        await self.webhooks.validate(request)

    # -- deleting ------------------------------------------------------------------------------------------------

    async def delete_collection(self, chosen: Selection, options: DeleteOptions = NOW, user: User = LOCAL) -> Listing:
        """Delete the chosen objects. Returns those deleted, not those that vanished or were replaced meanwhile."""
        listing = await self.list(chosen)
        waiting, deleted = iter([*listing.items]), dict[str, Any]()

        async def work() -> None:
            for obj in waiting:
                named = (obj.metadata.namespace, obj.metadata.name)
                with suppress(
                    errors.NotFound, *(() if options.uid or options.resource_version else (errors.Conflict,))
                ):
                    one = replace(options, uid=options.uid or obj.metadata.uid)
                    deleted[obj.metadata.uid] = (await self.delete(chosen.kind, *named, one, user))[0]

        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(min(DELETIONS_AT_ONCE, len(listing.items))):
                    tasks.create_task(work())
        except* errors.ApiError as refused:
            raise refused.exceptions[0] from None
        every = (obj.metadata.uid for obj in listing.items)
        return Listing([deleted[uid] for uid in every if uid in deleted], listing.revision)


__all__ = ["NOW", "DeleteOptions", "Registry"]
