"""Which runtime events make the kubelet sync a pod."""

import asyncio

from knarr.control.kubelet.cri.pleg import Listener
from knarr.control.kubelet.decisions.state import POD_UID
from knarr.protos.cri import runtime_pb2 as cri


class Runtime:
    """Has no pods, and reports an event of a Docker container and then one of a pod."""

    async def fingerprint(self):
        return {}

    async def events(self):
        for uid, labels in (("container", {"dev.knarr/container": "1"}), ("pod", {POD_UID: "pod"})):
            status = cri.PodSandboxStatus(metadata=cri.PodSandboxMetadata(uid=uid), labels=labels)
            yield cri.ContainerEventResponse(pod_sandbox_status=status)
        await asyncio.Event().wait()


async def test_a_sandbox_that_no_kubelet_created_is_ignored():
    synced = asyncio.Queue()
    listening = asyncio.create_task(Listener(Runtime(), synced.put_nowait, lambda is_up: None).run())
    try:
        assert await synced.get() == "pod"
    finally:
        listening.cancel()
