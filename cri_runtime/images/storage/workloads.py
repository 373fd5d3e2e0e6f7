"""The images that the cluster's workloads reference. Pruning keeps them.

The kubelet reports the names, and they are stored because the cluster may be stopped at the time of a prune. While a
kubelet is connected, a prune first requests the current names from it: prunes are numbered, and a report carries the
number of the prune that it responds to.
"""

import asyncio
import json
import logging
from collections.abc import AsyncGenerator, Iterable
from contextlib import suppress

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

REPORT_S_MAX = 5.0
"""How long an image prune waits for the kubelet to list the workloads' images before it uses the stored list."""


class WorkloadImages:
    """Tracks the images that the cluster's workloads reference, so that pruning keeps them."""

    def __init__(self, store: ImageStore) -> None:
        self._store = store
        self._path = store.root / "workload-images.json"
        self._names: list[str] | None = []
        """The image names that workloads reference, or None if the stored list is corrupt."""
        self._requested = self._reported = self._kubelets = 0
        self._changed = asyncio.Condition()
        self._is_closed = False
        try:
            self._names = list(json.loads(self._path.read_bytes())["names"])
        except FileNotFoundError:
            pass
        except (ValueError, LookupError, TypeError) as err:  # the kubelet's next report replaces it
            log.warning("cannot read the images of workloads", extra={"path": str(self._path), "cause": repr(err)})
            self._names = None
        self._stored = self._names

    def ids(self) -> set[Digest]:
        """Return the IDs of the images that workloads reference, or of all images if the stored list is corrupt."""
        if self._names is None:
            return {image.id for image in self._store.images()}
        ids = set()
        for name in self._names:
            with suppress(ImageError):
                ids.add(self._store.get(name).id)
        return ids

    async def refresh(self) -> None:
        """Ask the kubelet, if it is connected, which images the workloads currently reference."""
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_S_MAX), self._changed:
                self._requested = number = self._requested + 1
                self._changed.notify_all()
                await self._changed.wait_for(lambda: self._reported >= number or not self._kubelets)

    async def report(self, names: Iterable[str], prune: int = 0) -> None:
        """Store the image names that the kubelet reported. ``prune`` is the number of the request it answers, or 0."""
        async with self._changed:
            self._names = sorted(names)
            self._reported = max(self._reported, min(prune, self._requested))
            self._changed.notify_all()
            if self._names != self._stored:
                try:
                    text = json.dumps({"version": 1, "names": self._names})
                    await in_thread(replace_file, self._path, text)
                    self._stored = self._names
                except OSError as err:  # the kubelet must stay connected: on a full disk, a prune is likely to follow
                    log.warning("cannot store the images of workloads", extra={"cause": str(err)})

    async def aclose(self) -> None:
        """End the kubelets' streams of prune requests."""
        async with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    async def prunes(self) -> AsyncGenerator[int]:
        """Yield a sequence number whenever an image prune needs the kubelet to call :meth:`report`."""
        seen = self._requested
        self._kubelets += 1
        try:
            while True:
                async with self._changed:
                    while self._requested == seen and not self._is_closed:
                        await self._changed.wait()
                    if self._is_closed:
                        return
                    seen = self._requested
                yield seen
        finally:
            self._kubelets -= 1
            async with self._changed:
                self._changed.notify_all()
