"""Pulls images according to imagePullPolicy: one pull at a time per image, with back-off after failures.

The back-off is 10 s doubling to 5 min, as for containers. It is per pod and image: another pod may have the right pull
secret. It is only in memory, so a restarted kubelet retries immediately.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from weakref import WeakValueDictionary

import grpc

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import in_thread
from knarr.containers.leniencies import REASON, Leniency
from knarr.control.kubelet.cri.keyring import credentials
from knarr.control.kubelet.cri.pullrecords import PullRecords
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

BACKOFF = Backoff(10.0, 300.0)

RecordEvent = Callable[[str, str, str], None]
"""A callback that records a Kubernetes event, given its type, reason and message."""


Fetch = Callable[[str], Awaitable[str]]


class ImagePullError(Exception):
    """An image is not available.

    ``reason`` is the container's waiting reason, and ``retry_at`` is the time of the next attempt.
    """

    def __init__(self, reason: str, message: str, retry_at: float) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.retry_at = retry_at


@dataclass(frozen=True)
class Image:
    """An image on the node. ``user`` is the image's default user ID or name, if it has one."""

    ref: str
    user: str | int | None = None
    size_bytes: int = 0
    was_present: bool = False
    """Whether the image was already on the node, so that no pull or copy was needed."""


@dataclass
class _FailedPull:
    delay_s: float
    until: float
    message: str


Backoffs = dict[str, _FailedPull]
"""The failed pulls of one pod, by image."""


def pull_policy(spec: core.Container) -> str:
    """Return a container's imagePullPolicy.

    The default is Always if the tag is "latest" or missing, and IfNotPresent otherwise.
    """
    if spec.imagePullPolicy:
        return spec.imagePullPolicy
    name = spec.image.rpartition("/")[2]
    tagless = ":" not in name and "@" not in spec.image
    return "Always" if tagless or name.endswith(":latest") else "IfNotPresent"


class Images:
    """Makes images available on the node according to each container's pull policy.

    ``fetch`` copies an image from another node and returns that node's name, or "" on failure. ``records`` prevents
    pods from using private images without credentials. ``is_pinned`` selects images for which the policy Always is
    treated as IfNotPresent.
    """

    def __init__(
        self,
        runtime: Runtime,
        now: Callable[[], float] = time.time,
        fetch: Fetch | None = None,
        records: PullRecords | None = None,
        is_pinned: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        self._is_pinned = is_pinned
        self._runtime = runtime
        self._now = now
        self._fetch = fetch
        self._records = records
        self._pulls: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def ensure(
        self,
        spec: core.Container,
        auths: Iterable[cri.AuthConfig],
        record_event: RecordEvent,
        backoffs: Backoffs,
        is_prefetched: Callable[[], bool] = lambda: False,
    ) -> Image:
        """Return a container's image, pulling it if the pull policy requires that.

        The "already present" event is omitted if ``is_prefetched()`` is true. Raises ImagePullError, or
        RuntimeCallError if the runtime is down.
        """
        image = await self._find_or_pull(spec, auths, record_event, backoffs)
        if image.was_present and not is_prefetched():
            _record_present(spec.image, record_event)
        return image

    async def _find_or_pull(
        self, spec: core.Container, auths: Iterable[cri.AuthConfig], record_event: RecordEvent, backoffs: Backoffs
    ) -> Image:
        policy = pull_policy(spec)
        name = spec.image
        auths = list(auths)
        if policy == "Always" and self._is_pinned is not None and await self._is_pinned(name):
            policy = "IfNotPresent"
        image = await self._inspect(name, auths, record_event)
        if image is not None and policy != "Always":
            return replace(image, was_present=True)
        if policy == "Never":
            async with self._pulls.setdefault(name, asyncio.Lock()):
                if (image := await self._find_in_cluster(name, auths, record_event)) is not None:
                    return image
            message = f'Container image "{name}" is not present with pull policy of Never'
            raise self._refusal("ErrImageNeverPull", "ErrImageNeverPull", message, record_event)
        requested_at = self._now()
        async with self._pulls.setdefault(name, asyncio.Lock()):
            return await self._pull(name, policy, auths, record_event, requested_at, backoffs)

    async def prefetch(
        self, spec: core.Container, auths: Iterable[cri.AuthConfig], record_event: RecordEvent, backoffs: Backoffs
    ) -> None:
        """Pull a missing image before its container needs it, if the policy is IfNotPresent. Raises like ``ensure``."""
        auths = list(auths)
        if pull_policy(spec) == "IfNotPresent" and await self._inspect(spec.image, auths, record_event) is None:
            requested_at = self._now()
            async with self._pulls.setdefault(spec.image, asyncio.Lock()):
                image = await self._pull(spec.image, "IfNotPresent", auths, record_event, requested_at, backoffs)
            if image.was_present:
                _record_present(spec.image, record_event)

    async def _inspect(self, name: str, auths: Sequence[cri.AuthConfig], record_event: RecordEvent) -> Image | None:
        """Look up an image on the node. Raises ImagePullError if the image name is invalid."""
        try:
            return await self._find(name, auths)
        except RuntimeCallError as err:
            if err.code is not grpc.StatusCode.INVALID_ARGUMENT:
                raise
            raise self._refusal("InvalidImageName", "InspectFailed", str(err), record_event) from err

    def _refusal(self, reason: str, event: str, message: str, record_event: RecordEvent) -> ImagePullError:
        """Record why an image is not pulled at all, and return the error."""
        record_event("Warning", event, message)
        record_event("Warning", "Failed", f"Error: {reason}")
        return ImagePullError(reason, message, self._now() + BACKOFF.first_s)

    async def _status(self, name: str) -> cri.Image | None:
        response = await self._runtime.call("ImageStatus", cri.ImageStatusRequest(image=cri.ImageSpec(image=name)))
        return response.image if response.HasField("image") else None

    async def _find(self, name: str, auths: Sequence[cri.AuthConfig]) -> Image | None:
        """Return an image if it is on the node and the given credentials permit its use, or else None."""
        image = await self._status(name)
        if image is None or (self._records is not None and not self._records.allows(name, image, auths)):
            return None
        return _image(image)

    async def _find_in_cluster(
        self, name: str, auths: Sequence[cri.AuthConfig], record_event: RecordEvent
    ) -> Image | None:
        """Find an image locally, or else copy it from another node. The caller must hold the image's lock."""
        if (present := await self._find(name, auths)) is not None:
            return replace(present, was_present=True)
        node = await self._fetch(name) if self._fetch is not None else ""
        if node and (present := await self._find(name, auths)) is not None:
            record_event("Normal", "Pulled", f'Container image "{name}" copied from node {node}')
            record_event("Warning", REASON, Leniency.IMAGE_COPY.describe(f"image {name}"))
        return present

    async def _pull(
        self,
        name: str,
        policy: str,
        auths: list[cri.AuthConfig],
        record_event: RecordEvent,
        requested_at: float,
        backoffs: Backoffs,
    ) -> Image:
        """Pull an image, and record the usual events. The caller must hold the image's lock.

        ``requested_at`` is the time at which the caller began to wait for the lock.
        """
        # Another container may have pulled the image during the wait for the lock.
        if policy == "IfNotPresent" and (present := await self._find_in_cluster(name, auths, record_event)):
            return present
        backoff = backoffs.get(name)
        if backoff is not None and 0 < backoff.until - self._now() <= backoff.delay_s:
            raise ImagePullError("ErrImagePull", backoff.message, backoff.until)
        started = self._now()
        record_event("Normal", "Pulling", f'Pulling image "{name}"')
        try:
            present = await self._pull_and_record(name, auths)
        except RuntimeCallError as err:
            if err.unavailable:
                raise
            raise self._record_failure(name, err, record_event, backoffs) from err
        backoffs.pop(name, None)
        if present is None:
            raise ImagePullError("ErrImagePull", f"{name} was pulled but is missing", self._now() + BACKOFF.first_s)
        self._runtime.spans.add_image_size(name, present.size_bytes)
        now = self._now()
        record_event(
            "Normal",
            "Pulled",
            f'Successfully pulled image "{name}" in {_duration(now - started)} ({_duration(now - requested_at)} '
            f"including waiting). Image size: {present.size_bytes} bytes.",
        )
        return present

    async def _pull_and_record(self, name: str, auths: list[cri.AuthConfig]) -> Image | None:
        records = self._records
        is_first = records is not None and bool(auths) and not records.is_pulling(name)
        if records is not None and is_first:
            await in_thread(records.begin, name)
        try:
            auth = await self._pull_with(name, auths)
        except RuntimeCallError as err:
            # After an interrupted pull, this one or an earlier one, the image may be here without a record.
            if records is not None and not err.unavailable and (is_first or await self._status(name) is None):
                records.end(name)
            raise
        if (image := await self._status(name)) is None:
            return None
        if records is not None:
            recorded = records.image_ids()
            records.add(name, image.id, auth)
            images = (await self._runtime.call("ListImages", cri.ListImagesRequest())).images
            records.forget(recorded - {other.id.rpartition(":")[2] for other in images})
        return _image(image)

    async def _pull_with(self, name: str, auths: list[cri.AuthConfig]) -> cri.AuthConfig | None:
        """Pull with each credential in turn, and return the one that works. Without credentials, pull anonymously."""

        async def pull(auth: cri.AuthConfig | None) -> cri.AuthConfig | None:
            request = cri.PullImageRequest(image=cri.ImageSpec(image=name), auth=auth)
            await self._runtime.call("PullImage", request, timeout_s=None)
            return auth

        for auth in auths[:-1]:
            with suppress(RuntimeCallError):
                return await pull(auth)
        return await pull(auths[-1] if auths else None)

    def _record_failure(
        self, name: str, err: RuntimeCallError, record_event: RecordEvent, backoffs: Backoffs
    ) -> ImagePullError:
        previous = backoffs.get(name)
        delay = BACKOFF.after(0 if previous is None else previous.delay_s)
        backoff = backoffs[name] = _FailedPull(delay, self._now() + delay, str(err))
        record_event("Warning", "Failed", f'Failed to pull image "{name}": {err}')
        record_event("Warning", "Failed", "Error: ErrImagePull")
        log.info("image pull failed", extra={"image": name, "cause": str(err), "retry_s": delay})
        return ImagePullError("ErrImagePull", backoff.message, backoff.until)


def _image(image: cri.Image) -> Image:
    user: str | int | None = image.uid.value if image.HasField("uid") else image.username or None
    return Image(image.id, user, image.size)


def _duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f}ms" if seconds < 1 else f"{seconds:.3f}s"


__all__ = ["Backoffs", "Image", "ImagePullError", "Images", "credentials", "pull_policy"]


def _record_present(name: str, record_event: RecordEvent) -> None:
    record_event("Normal", "Pulled", f'Container image "{name}" already present on machine')
