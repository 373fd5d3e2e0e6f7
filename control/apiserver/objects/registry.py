"""The Registry, which extends Reader and Writer with updates, patches and collection deletes."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from knarr.concurrency.cpu_budget import check_size
from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import gather
from knarr.control.api import errors, meta
from knarr.control.api.formats import times
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.admission import strategy
from knarr.control.apiserver.admission.webhooks import connect_request
from knarr.control.apiserver.auth.authorization import authorize
from knarr.control.apiserver.identity import LOCAL, User
from knarr.control.apiserver.objects import apply, ownership, patching, scale
from knarr.control.apiserver.objects.reader import Listing, Selection, require_scale
from knarr.control.apiserver.objects.writer import NOW, WRITE_TRIES, DeleteOptions, Writer
from knarr.control.apiserver.objects.writes import WriteOptions, required_version, resolve_namespace
from knarr.control.apiserver.requests import audit
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale

if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.control.apiserver.kubelets import Kubelet
    from knarr.protos.k8s.core_v1_pb2 import Node
    from knarr.raftstore.client import Client

DELETE_CONCURRENCY = 16
"""How many objects of a collection are deleted concurrently, so that the store can batch the disk writes."""
_SCALE = replace(by_kind("apps/v1", "Deployment"), group="autoscaling", version="v1", kind="Scale", plural="scales")


class Registry(Writer):
    """Implements all API verbs for all kinds, on top of the store and the watch caches."""

    kubelet_of: Callable[[Node], Kubelet] | None = None
    """A function that returns the kubelet client for a node. It is set at startup."""
    client_ca: Path | None = None
    """The path of the CA certificate for verifying clients. It is set at startup."""
    store: Client
    """The etcd client, for data other than API objects. It is set at startup."""

    async def update[ObjectT: ApiObject](
        self,
        obj: ObjectT,
        subresource: str = "",
        user: User = LOCAL,
        dry_run: bool = False,
        namespace: str = "",
        only_status: bool = False,
        needs_version: bool = False,
    ) -> ObjectT:
        """Replace an object, or its status. Raises NotFound, Conflict, Invalid.

        As in Kubernetes, a status update also replaces labels and similar metadata, unless ``only_status``.
        """
        audit.record_objects(obj)
        kind = self._kind_of(obj)
        desired = meta.copy_of(obj)
        resolve_namespace(kind, desired, namespace)

        def replace_object(old: Any) -> Any:
            new = meta.copy_of(desired)
            keeps_metadata = only_status or not required_version(desired)
            if subresource == "status" and not kind.custom and keeps_metadata:
                # Without a resourceVersion, that metadata may be out of date: keep the stored values.
                return self._with_old_metadata(kind, new, old)
            return new

        name, namespace = desired.metadata.name, desired.metadata.namespace
        options = WriteOptions(subresource, user, dry_run, needs_version=needs_version)
        updated: ObjectT = await self.change(kind, namespace, name, replace_object, options)
        return updated

    def _with_old_metadata(self, kind: Kind, new: ApiObject, old: ApiObject) -> Any:
        strategy.copy_metadata(new.metadata, old.metadata)
        return new

    async def update_scale(self, kind: Kind, desired: Scale, user: User = LOCAL, dry_run: bool = False) -> Scale:
        """Set the replicas of a workload. Raises NotFound, Conflict, Invalid."""
        require_scale(kind)

        def set_replicas(old: ApiObject) -> ApiObject:
            new = meta.copy_of(old)
            scale.set_replicas(kind, new, desired.spec.replicas)
            new.metadata.resourceVersion = desired.metadata.resourceVersion
            new.metadata.uid = desired.metadata.uid or new.metadata.uid
            ownership.record_scale(kind, old, new, user.manager, desired.spec.replicas)
            return new

        identity = desired.metadata.namespace, desired.metadata.name
        review = partial(self._review_scale, kind, user, dry_run, desired)
        obj = await self.change(kind, *identity, set_replicas, WriteOptions("", user, dry_run, True, review=review))
        return scale.to_scale(kind, obj)

    async def _review_scale(
        self, kind: Kind, user: User, dry_run: bool, sent: Scale | None, old: ApiObject, new: ApiObject
    ) -> None:
        """Run admission policies and webhooks for a scale update.

        ``sent`` is the Scale that the client sent, if any.
        """
        desired = scale.to_scale(kind, new) if sent is None else meta.copy_of(sent)
        identity = old.metadata.namespace, old.metadata.name
        replicas = desired.spec.replicas
        before = scale.to_scale(kind, old)
        await self.admission.review(Request("update", kind, *identity, user, desired, before, "scale", dry_run))
        if desired.spec.replicas != replicas:
            scale.set_replicas(kind, new, desired.spec.replicas)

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
        """Patch an object or one of its subresources. Raises NotFound, BadRequest, Conflict or Invalid.

        Unknown fields are collected in ``unknown`` if that list is given, and are rejected otherwise. For server-side
        apply, see :meth:`apply`.
        """
        audit.record_objects(body)
        if subresource == "scale":
            return await self._patch_scale(kind, namespace, name, patch_type, body, user, dry_run)

        def apply_patch(old: ApiObject) -> ApiObject:
            check_size(body)
            return patching.apply_patch(kind, old, patch_type, body, unknown)

        return await self.change(kind, namespace, name, apply_patch, WriteOptions(subresource, user, dry_run))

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
        """Apply ``config`` with server-side apply, and return the object and whether it was created.

        Raises Conflict if other managers own changed fields and ``force`` is false. Raises Forbidden if the object does
        not exist and ``user`` may not create it. Also raises BadRequest and Invalid.
        """
        audit.record_objects(config)
        is_scale = subresource == "scale"
        apply.check_config(_SCALE if is_scale else kind, name, config)
        if is_scale:
            require_scale(kind)
            config = scale.config_of(kind, config)

        def apply_config(old: ApiObject | None) -> ApiObject:
            check_size(config)
            new = apply.apply(kind, old, config, user.manager, force, subresource, times.now().seconds)
            new.metadata.name = name
            resolve_namespace(kind, new, namespace)
            if not patching.names_version(config):
                new.metadata.resourceVersion = "" if old is None else old.metadata.resourceVersion
            return new

        options = WriteOptions("" if is_scale else subresource, user, dry_run, owned=True)
        if is_scale:
            options = replace(options, review=partial(self._review_scale, kind, user, dry_run, None))
            return scale.to_scale(kind, await self.change(kind, namespace, name, apply_config, options)), False
        for _ in range(WRITE_TRIES):
            try:
                return await self.change(kind, namespace, name, apply_config, options), False
            except errors.NotFound:
                if subresource:
                    raise
            authorize(user, Attributes.of("create", kind, namespace, name), self.feed)
            try:
                return await self._create_with(await compute(apply_config, None), namespace, options), True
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
            desired = await compute(patching.apply_patch, _SCALE, before, patch_type, body)
            try:
                return await self.update_scale(kind, desired, user, dry_run)
            except errors.Conflict:
                if patching.names_version(body):
                    raise
        raise errors.conflict(kind, name, errors.MODIFIED)

    async def connect(
        self, kind: Kind, namespace: str, name: str, subresource: str, user: User, options: dict[str, JSON]
    ) -> None:
        """Run admission for a CONNECT request, such as an exec. Raises ApiError if the request is denied."""
        await self.admission.review(connect_request(kind, namespace, name, subresource, user, options))

    # -- deleting ------------------------------------------------------------------------------------------------

    async def delete_collection(
        self, selection: Selection, options: DeleteOptions = NOW, user: User = LOCAL
    ) -> Listing:
        """Delete the selected objects and return them.

        Objects that were removed or replaced concurrently are skipped.
        """
        return await self.delete_listed(selection.kind, await self.list(selection), options, user)

    async def delete_listed(
        self, kind: Kind, listing: Listing, options: DeleteOptions = NOW, user: User = LOCAL
    ) -> Listing:
        """Like :meth:`delete_collection`, for objects that the caller has already listed."""
        waiting = iter([*listing.items])
        deleted = dict[str, Any]()

        async def work() -> None:
            for obj in waiting:
                identity = (obj.metadata.namespace, obj.metadata.name)
                with suppress(
                    errors.NotFound, *(() if options.uid or options.resource_version else (errors.Conflict,))
                ):
                    object_options = replace(options, uid=options.uid or obj.metadata.uid, is_collection=True)
                    deleted[obj.metadata.uid] = (await self.delete(kind, *identity, object_options, user))[0]

        await gather([work() for _ in range(min(DELETE_CONCURRENCY, len(listing.items)))])
        uids = (obj.metadata.uid for obj in listing.items)
        return Listing([deleted[uid] for uid in uids if uid in deleted], listing.revision)


__all__ = ["NOW", "DeleteOptions", "Registry"]
