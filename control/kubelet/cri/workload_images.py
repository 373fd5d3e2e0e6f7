"""Reports the images of the cluster's workloads to the runtime, so that pruning keeps them.

The runtime stores the list for the time when no kubelet runs. It gets a new one after each change, when the kubelet
stops, and whenever it is about to prune, so a workload is protected from the moment of its creation.
Kubernetes' API server has no such list. There it is a ConfigMap (``knarr.control.addons``), which lags by a moment.
"""

import asyncio
import logging
from contextlib import aclosing, suppress

from knarr.control.api.pods.images import LIST_KEY, LIST_NAME, LIST_NAMESPACE
from knarr.control.client import Client, errors
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError, RuntimeCallUnimplemented
from knarr.protos.k8s.core_v1_pb2 import ConfigMap

log = logging.getLogger(__name__)

RETRY_S = 2.0
FORBIDDEN_RETRY_S = 60.0
"""A cluster that 'ctl up' has not created never lets the node read the list."""
LAST_REPORT_S = 1.0
"""How long a stopping kubelet tries to send the list."""


class WorkloadImages:
    """Passes the list from the API server to the runtime. The runtime must be knarr's own."""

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
        async with asyncio.TaskGroup() as tasks:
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
