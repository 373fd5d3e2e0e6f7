"""Reports the images that the cluster's workloads use to the runtime, so that pruning keeps them.

The runtime stores the list, for use while no kubelet is running. The kubelet sends the list after each change, at
shutdown, and before each prune, so a workload is protected as soon as it is created. With Kubernetes' API server, the
list comes from a ConfigMap (see ``knarr.control.addons``), which lags slightly.
"""

import asyncio
import logging
from contextlib import aclosing, suppress

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.pods.images import LIST_KEY, LIST_NAME, LIST_NAMESPACE
from knarr.control.client import Client, errors
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError, RuntimeCallUnimplemented
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

log = logging.getLogger(__name__)

RETRY_S = 2.0
FORBIDDEN_RETRY_S = 60.0
"""The retry delay after a Forbidden error. It is long because clusters not created by ``ctl up`` never grant access."""
LAST_REPORT_S = 1.0
"""How long the kubelet may spend at shutdown on reporting the images in use."""


class WorkloadImages:
    """Forwards the list of images in use from the API server to knarr's container runtime."""

    def __init__(self, client: Client, runtime: Runtime) -> None:
        self._client = client
        self._runtime = runtime
        self._reporting = asyncio.Lock()  # an older list must not overtake a newer one

    async def run(self) -> None:
        """Run until canceled, or until it turns out that the runtime is not knarr's."""
        is_supported = True
        try:
            while is_supported:
                retry_s = RETRY_S
                try:
                    await self._serve()
                except* RuntimeCallUnimplemented:
                    is_supported = False
                except* errors.Forbidden:
                    retry_s = FORBIDDEN_RETRY_S
                except* (RuntimeCallError, errors.ApiError) as failed:
                    log.debug("cannot report the images of workloads", extra={"cause": str(failed.exceptions[0])})
                await asyncio.sleep(retry_s)
        except asyncio.CancelledError:
            with suppress(TimeoutError, RuntimeCallError, errors.ApiError):
                async with asyncio.timeout(LAST_REPORT_S):
                    await self._report()
            raise

    async def _serve(self) -> None:
        known = await self._report()
        async with TaskGroup() as tasks:
            following = tasks.create_task(self._follow(known), name="workload-images")
            async with aclosing(self._runtime.prunes()) as prunes:
                async for number in prunes:
                    await self._report(number)
            following.cancel()

    async def _follow(self, known: list[str]) -> None:
        while True:
            if self._client.is_http:
                await self._follow_config_map()
            elif await self._client.workload_images(known) != known:
                known = await self._report()

    async def _follow_config_map(self) -> None:
        watch = self._client.watch(ConfigMap, LIST_NAMESPACE, field_selector=f"metadata.name={LIST_NAME}")
        async with aclosing(watch) as events:
            async for _ in events:
                await self._report()

    async def _read(self) -> list[str]:
        if self._client.is_http:
            return (await self._client.get(ConfigMap, LIST_NAME, LIST_NAMESPACE)).data.get(LIST_KEY, "").split()
        return await self._client.workload_images()

    async def _report(self, prune: int = 0) -> list[str]:
        async with self._reporting:
            images = await self._read()
            await self._runtime.keep_images(images, prune)
            return images
