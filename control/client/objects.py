"""The part of the client that reads and writes objects of any kind."""

import json
from collections.abc import AsyncGenerator

from knarr.control.api.kind import MessageLike
from knarr.control.client.calls import Calls
from knarr.control.client.messages import Page, WatchEvent, delete_options, event_of, pack, page_of, type_of, unpack
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.knarr import cluster_pb2 as pb

TIMEOUT_S = 30.0
"""The timeout of a unary call, in seconds."""

PATCH_TYPES = {
    "json": pb.PatchRequest.JSON,
    "merge": pb.PatchRequest.MERGE,
    "strategic": pb.PatchRequest.STRATEGIC,
    "apply": pb.PatchRequest.APPLY,
}


class Objects(Calls):
    """The client methods for reading and writing objects."""

    # -- reading -------------------------------------------------------------------------------------------------

    async def get[T: MessageLike](self, cls: type[T], name: str, namespace: str = "") -> T:
        """Get an object by name. Raises NotFound."""
        request = pb.GetRequest(type=type_of(cls), namespace=namespace, name=name)
        response = await self._call(self._stub.Get, request)
        return unpack(cls, response.object)

    async def list[T: MessageLike](
        self,
        cls: type[T],
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        limit: int = 0,
        continue_token: str = "",
        resource_version: str = "",
        resource_version_match: str = "",
    ) -> Page[T]:
        """List the objects of a kind in key order, in all namespaces unless ``namespace`` is given.

        If ``resource_version_match`` is "Exact", the objects are returned as they were at ``resource_version``. Raises
        Expired if the continue token is too old.
        """
        request = pb.ListRequest(
            type=type_of(cls),
            namespace=namespace or "",
            label_selector=label_selector,
            field_selector=field_selector,
            limit=limit,
            continue_token=continue_token,
            resource_version=resource_version,
            resource_version_match=resource_version_match,
        )
        response = await self._call(self._stub.List, request)
        return page_of(cls, response)

    async def watch[T: MessageLike](
        self,
        cls: type[T],
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        resource_version: str = "",
        allow_bookmarks: bool = True,
        send_initial_events: bool = False,
        timeout_seconds: int = 0,
    ) -> AsyncGenerator[WatchEvent[T]]:
        """Yield the changes after ``resource_version`` until the server ends the watch.

        If no version is given, the existing objects are yielded first. To stop early, use ``contextlib.aclosing``,
        which cancels the call. If Expired is raised, the caller must list the objects again.
        """
        request = pb.WatchRequest(
            type=type_of(cls),
            namespace=namespace or "",
            label_selector=label_selector,
            field_selector=field_selector,
            resource_version=resource_version,
            allow_bookmarks=allow_bookmarks,
            send_initial_events=send_initial_events,
            timeout_seconds=timeout_seconds,
        )
        limit_s = timeout_seconds + TIMEOUT_S if timeout_seconds else None  # in case the server fails to close it
        async for event in self._stream(self._stub.Watch(request, timeout=limit_s, metadata=self._metadata)):
            yield event_of(cls, event)

    # -- writing -------------------------------------------------------------------------------------------------

    async def create[T: MessageLike](self, obj: T, dry_run: bool = False, namespace: str = "") -> T:
        """Store a new object and return it as stored. Raises AlreadyExists, Invalid."""
        request = pb.CreateRequest(
            object=pack(obj), namespace=namespace, dry_run=dry_run, field_manager=self._field_manager
        )
        return unpack(type(obj), (await self._call(self._stub.Create, request)).object)

    async def update[T: MessageLike](self, obj: T, dry_run: bool = False, subresource: str = "") -> T:
        """Replace an object. Raises Conflict when its resourceVersion is no longer the current one."""
        return await self._update(obj, subresource, dry_run)

    async def update_status[T: MessageLike](self, obj: T, dry_run: bool = False) -> T:
        """Replace only the status of an object. Raises Conflict like ``update``."""
        return await self._update(obj, "status", dry_run)

    async def update_approval[T: MessageLike](self, obj: T, dry_run: bool = False) -> T:
        """Approve or deny a CertificateSigningRequest through its conditions. Raises Conflict like ``update``."""
        return await self._update(obj, "approval", dry_run)

    async def _update[T: MessageLike](self, obj: T, subresource: str, dry_run: bool) -> T:
        request = pb.UpdateRequest(
            object=pack(obj), subresource=subresource, dry_run=dry_run, field_manager=self._field_manager
        )
        return unpack(type(obj), (await self._call(self._stub.Update, request)).object)

    async def patch[T: MessageLike](
        self,
        cls: type[T],
        name: str,
        patch: object,
        namespace: str = "",
        patch_type: str = "merge",
        subresource: str = "",
        field_manager: str = "",
        force: bool = False,
        dry_run: bool = False,
    ) -> T:
        """Patch an object, or a subresource such as "status" or "scale".

        ``patch_type`` is "merge" (RFC 7386), "json" (RFC 6902), "strategic" or "apply". ``patch`` is a list of
        operations for a JSON patch, and a dict otherwise.
        """
        request = pb.PatchRequest(
            type=type_of(cls),
            namespace=namespace,
            name=name,
            subresource=subresource,
            patch_type=PATCH_TYPES[patch_type],
            patch=json.dumps(patch).encode(),
            dry_run=dry_run,
            field_manager=field_manager or self._field_manager,
            force=force,
        )
        response = await self._call(self._stub.Patch, request)
        return unpack(Scale if subresource == "scale" else cls, response.object)  # type: ignore[return-value]

    async def delete[T: MessageLike](
        self,
        cls: type[T],
        name: str,
        namespace: str = "",
        grace_period_seconds: int | None = None,
        propagation: str = "",
        uid: str = "",
        resource_version: str = "",
        dry_run: bool = False,
    ) -> T:
        """Delete an object and return its latest state, which may be terminating. Raises NotFound or Conflict."""
        options = delete_options(grace_period_seconds, propagation, uid, resource_version, dry_run)
        request = pb.DeleteRequest(type=type_of(cls), namespace=namespace, name=name, options=options)
        return unpack(cls, (await self._call(self._stub.Delete, request)).object)

    async def delete_collection[T: MessageLike](
        self,
        cls: type[T],
        namespace: str = "",
        label_selector: str = "",
        field_selector: str = "",
        grace_period_seconds: int | None = None,
        propagation: str = "",
    ) -> Page[T]:
        """Delete all objects that match the selectors, and return their latest states."""
        request = pb.DeleteCollectionRequest(
            type=type_of(cls),
            namespace=namespace,
            label_selector=label_selector,
            field_selector=field_selector,
            options=delete_options(grace_period_seconds, propagation),
        )
        response = await self._call(self._stub.DeleteCollection, request)
        return page_of(cls, response)
