"""Hooks for changes of pods and containers, some of which they may refuse or alter. Without NRI they do nothing."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.protos.cri import runtime_pb2 as cri


class Hooks:
    """Hooks that do nothing; ``nri/plugins.py`` overrides all. Hooks that may refuse a change raise PluginRefused."""

    async def run_pod(self, record: SandboxRecord) -> None:
        """A pod was created but is not announced yet. The caller announces it without another await. May refuse."""

    async def stop_pod(self, record: SandboxRecord) -> None:
        """A pod's containers have exited. Its namespaces still exist, but its addresses may already be released."""

    async def remove_pod(self, record: SandboxRecord) -> None:
        """A pod was removed."""

    @asynccontextmanager
    async def creating(self, pod: SandboxRecord, container_id: str, config: cri.ContainerConfig) -> AsyncIterator[None]:
        """The caller creates a container within the block. On entry the hook may change ``config``, or refuse. After
        the block the caller announces the container without another await."""
        yield

    def created(self, record: ContainerRecord) -> None:
        """A container was created."""

    async def start_container(self, record: ContainerRecord) -> None:
        """A container is about to start. May refuse."""

    def started(self, record: ContainerRecord) -> None:
        """A container was started."""

    async def update_container(self, record: ContainerRecord, change: cri.LinuxContainerResources) -> None:
        """Limits are about to change. The hook may alter ``change``, or refuse."""

    def updated(self, record: ContainerRecord) -> None:
        """Limits have changed."""

    def stopped(self, record: ContainerRecord) -> None:
        """A container has exited."""

    def removed(self, record: ContainerRecord) -> None:
        """A container was removed."""
