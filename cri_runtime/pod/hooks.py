"""Lifecycle hooks that let NRI plugins observe, modify or reject changes to pods and containers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.protos.cri import runtime_pb2 as cri


class Hooks:
    """The default lifecycle hooks, which do nothing. A subclass rejects a change by raising PluginRefused."""

    async def run_pod(self, record: SandboxRecord) -> None:
        """Called after a pod is created, before clients can see it. The hook may reject the pod.

        The caller must not await between this call and registering the pod.
        """

    async def stop_pod(self, record: SandboxRecord) -> None:
        """Called after a pod's containers have exited.

        The pod's namespaces still exist, but its IP addresses may already be released.
        """

    async def remove_pod(self, record: SandboxRecord) -> None:
        """Called after a pod is removed."""

    @asynccontextmanager
    async def creating(self, pod: SandboxRecord, container_id: str, config: cri.ContainerConfig) -> AsyncIterator[None]:
        """Wrap the creation of a container. On entry, the hook may modify ``config`` or reject the container.

        The caller must not await between leaving the block and registering the container.
        """
        yield

    def created(self, record: ContainerRecord) -> None:
        """Called after a container is created."""

    async def start_container(self, record: ContainerRecord) -> None:
        """Called before a container starts. The hook may reject the start."""

    def started(self, record: ContainerRecord) -> None:
        """Called after a container has started."""

    async def update_container(self, record: ContainerRecord, change: cri.LinuxContainerResources) -> None:
        """Called before a container's resource limits change. The hook may modify or reject ``change``."""

    def updated(self, record: ContainerRecord) -> None:
        """Called after a container's resource limits have changed."""

    def stopped(self, record: ContainerRecord) -> None:
        """Called after a container has exited."""

    def removed(self, record: ContainerRecord) -> None:
        """Called after a container is removed."""
