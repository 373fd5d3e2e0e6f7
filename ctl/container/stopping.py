"""Signals, stops and removes containers, and cleans up after those that ended by themselves."""

import os
import signal

from ctl.container import marks
from ctl.container.containers import Container, choose, end_of
from ctl.container.errors import DaemonError
from ctl.container.lookup import Lookup
from ctl.container.restarts import next_start
from ctl.container.spec import Spec
from ctl.container.volumes import Volumes, is_nameless, users_of
from ctl.trees import remove_tree


class Stopping(Lookup):
    """The operations that end containers.

    There is no daemon like docker's. When a container ends, the command that is attached to it cleans up. Otherwise the
    next command does (:meth:`tidy`), or ``aftercare.py``, which our runtime calls.
    """

    async def signal(self, container: Container, number: int) -> None:
        """Signal the container's first process. Raises DaemonError when it does not run."""
        _, info = await self.status(container)
        pid = int(info.get("pid") or 0)
        if not pid:
            raise DaemonError(f"container {container.spec.id} is not running")
        fd = os.pidfd_open(pid)
        try:
            # The pid was not reused, so this is the right process.
            if (await self.status(container))[1].get("pid") == pid:
                signal.pidfd_send_signal(fd, number)
        except ProcessLookupError:
            pass
        finally:
            os.close(fd)

    async def stop(self, container: Container, timeout_s: int) -> None:
        """Send the stop signal, wait for the grace period, send SIGKILL, and release the network."""
        from protos.cri import runtime_pb2 as pb

        if container.cri_id:
            await self.cri.StopContainer(pb.StopContainerRequest(container_id=container.cri_id, timeout=timeout_s))
        await self.release(container)

    async def keep_stopped(self, container: Container) -> Container:
        """Turn off automatic restarts of a container, until its user starts it; its current state."""
        marks.stop(self.folder(container.spec.id))
        with self.changing(container):  # wait for a restart that is under way
            pass
        return await self.find(container.spec.id)

    async def release(self, container: Container) -> None:
        """Release address and ports of a container that has ended, and remove it if it was made with ``--rm``.

        Do nothing while a client is attached: it may still have output to read, and releases the container afterwards.
        Do nothing either when the container is to be restarted.
        """
        from protos.cri import runtime_pb2 as pb

        if container.spec.restart and await self._is_started_again(container):
            return
        with self.attached(container, wait=False) as alone:
            if not alone:
                return
            await self.cri.StopPodSandbox(pb.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
        if container.spec.auto_remove:
            await self.remove(container, with_volumes=True)

    async def next_start(self, container: Container, runtime_started_at: int = 0) -> int | None:
        """When a container is to be restarted automatically, in nanoseconds; None: not at all. See ``restarts``."""
        if not container.spec.restart or container.is_running:
            return None
        if not container.is_exited:  # a restart that was interrupted early, or a container that was never started
            return 0 if container.now.number and not container.marks.stopped_at else None
        end = end_of((await self.status(container))[0])
        return next_start(container.spec.restart, container.marks, end, runtime_started_at)

    async def _is_started_again(self, container: Container) -> bool:
        """Whether the container is restarted automatically, or was restarted since this attempt."""
        now = [each for each in await self.containers() if each.spec.id == container.spec.id]
        return bool(now) and (now[0].sandbox_id != container.sandbox_id or await self.next_start(now[0]) is not None)

    async def tidy(self) -> list[Container]:
        """All containers, after releasing those that ended by themselves since the last command."""
        containers = await self.containers()
        ended = [container for container in containers if container.is_exited and container.is_ready]
        for container in ended:
            await self.release(container)
        return await self.containers() if ended else containers

    async def find_tidied(self, name: str) -> Container:
        """As :meth:`find`, after containers that have ended have released their ports."""
        return choose(await self.tidy(), name)

    async def remove(self, container: Container, with_volumes: bool) -> None:
        """Remove a container: its attempts, its log, and with ``with_volumes`` its anonymous volumes."""
        marks.stop(self.folder(container.spec.id))
        with self.changing(container):
            matches = [each for each in await self.containers() if each.spec.id == container.spec.id]
            for attempt in matches[0].attempts if matches else ():
                await self._remove_sandbox(attempt.sandbox.id)
            remove_tree(self.folder(container.spec.id))
        if with_volumes:
            await self._remove_nameless_volumes(container.spec)

    async def _remove_nameless_volumes(self, spec: Spec) -> None:
        """Remove the anonymous volumes that were made for a container, unless another one has them mounted as well."""
        mounts = [mount for mount in spec.mounts if mount.kind == "volume" and not mount.is_kept]
        names = [mount.name for mount in mounts if is_nameless(mount.name)]
        others = [each.spec for each in await self.containers()] if names else []
        for name in names:
            if not users_of(name, others):
                Volumes(self.volumes).remove(name)

    async def _remove_sandbox(self, sandbox_id: str) -> None:
        from protos.cri import runtime_pb2 as pb

        await self.cri.StopPodSandbox(pb.StopPodSandboxRequest(pod_sandbox_id=sandbox_id))
        await self.cri.RemovePodSandbox(pb.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id))
