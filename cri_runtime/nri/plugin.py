"""One NRI plugin: its name, the events that it subscribed to, and the calls to it."""

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING

from knarr.cri_runtime.nri.connection import UNIMPLEMENTED, Connection
from knarr.cri_runtime.nri.errors import CallFailed, PluginDisconnected
from knarr.cri_runtime.pod.errors import PluginRefused
from knarr.protos.cri import nri_pb2 as nri

if TYPE_CHECKING:
    from google.protobuf.message import Message

log = logging.getLogger(__name__)

PACKAGE = "nri.pkg.api.v1alpha1"
SERVICE = f"{PACKAGE}.Plugin"
METHODS = {
    nri.RUN_POD_SANDBOX: "RunPodSandbox",
    nri.STOP_POD_SANDBOX: "StopPodSandbox",
    nri.REMOVE_POD_SANDBOX: "RemovePodSandbox",
    nri.CREATE_CONTAINER: "CreateContainer",
    nri.POST_CREATE_CONTAINER: "PostCreateContainer",
    nri.START_CONTAINER: "StartContainer",
    nri.POST_START_CONTAINER: "PostStartContainer",
    nri.UPDATE_CONTAINER: "UpdateContainer",
    nri.POST_UPDATE_CONTAINER: "PostUpdateContainer",
    nri.STOP_CONTAINER: "StopContainer",
    nri.REMOVE_CONTAINER: "RemoveContainer",
}
PAGE_ITEMS_MAX = 200
"""The maximum number of pods, and of containers, in one Synchronize message."""


@dataclass(eq=False)
class Plugin:
    """A registered plugin. ``events`` is the mask of the events that it subscribed to."""

    connection: Connection
    timeout_s: float
    name: str = ""
    index: str = ""
    events: int = 0

    def is_subscribed(self, event: nri.Event) -> bool:
        """Whether the plugin subscribed to the event."""
        return bool(self.events & 1 << (event - 1))

    async def send_event(self, event: nri.Event, request: nri.LifecycleRequest) -> bytes:
        """Send an event to the plugin, and return its response. Raises PluginRefused, PluginDisconnected."""
        try:
            return await self._call(METHODS[event], request)
        except CallFailed as err:
            if err.code != UNIMPLEMENTED:
                raise PluginRefused(f"NRI plugin {self.name} rejected {METHODS[event]}: {err}") from err
        change = nri.StateChangeEvent(
            event=event, pod=request.pod, container=request.container
        )  # older plugins know only StateChange
        try:
            return await self._call("StateChange", change)
        except CallFailed as err:
            raise PluginRefused(f"NRI plugin {self.name} rejected {METHODS[event]}: {err}") from err

    async def configure(self, request: nri.ConfigureRequest) -> None:
        """Configure the plugin, and record which events it subscribes to. Raises CallFailed, PluginDisconnected."""
        self.events = nri.ConfigureResponse.FromString(await self._call("Configure", request)).events

    async def synchronize(
        self, pods: list[nri.PodSandbox], containers: list[nri.Container]
    ) -> list[nri.ContainerUpdate]:
        """Send the existing pods and containers to the plugin, and return the updates that it requests. Raises
        CallFailed, PluginDisconnected."""
        pages = range(0, max(len(pods), len(containers), 1), PAGE_ITEMS_MAX)
        updates: list[nri.ContainerUpdate] = []
        for start in pages:
            page = slice(start, start + PAGE_ITEMS_MAX)
            more = start != pages[-1]
            request = nri.SynchronizeRequest(pods=pods[page], containers=containers[page], more=more)
            updates += nri.SynchronizeResponse.FromString(await self._call("Synchronize", request)).update
        return updates

    async def _call(self, method: str, request: Message) -> bytes:
        try:
            return await self.connection.call(SERVICE, method, request.SerializeToString(), self.timeout_s)
        except TimeoutError as err:
            raise PluginDisconnected(f"the plugin did not respond to {method} within {self.timeout_s:g} s") from err
