"""Manages the volumes of one pod, from before its sandbox starts until its last container has exited.

A volume is set up when a container first needs it, so unused volumes are skipped. Each volume succeeds or fails on its
own, and a failure is reported as a ``FailedMount`` event. A volume stays usable once it is set up. If its ConfigMap is
deleted, the volume keeps its files, containers can still restart, and the pod's other volumes are still updated.

Volumes are updated every minute, before a container starts, and when the pod's metadata or resources change.
"""

import asyncio
import random
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import gather, in_thread, run_all
from knarr.control.api import meta
from knarr.control.api.pods.references import containers_of
from knarr.control.api.pods.waiting import FAILED_MOUNT
from knarr.control.api.storage import claims
from knarr.control.client import errors
from knarr.control.kubelet.decisions.cri_mounts import is_projected
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.decisions.plan import is_terminal
from knarr.control.kubelet.fetching import fetch, fetch_claimed_volumes, fetch_trust_bundles
from knarr.control.kubelet.pod_certificates import PodCertificates
from knarr.control.kubelet.shared_state import PodState
from knarr.control.kubelet.storage import exclusive, nfs
from knarr.control.kubelet.storage.projection import objects_of_volumes, used_volumes
from knarr.control.kubelet.storage.volumes import refuse_block_volumes
from knarr.control.kubelet.tokens import Tokens
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.storage import full_disk

REFRESH_S, REFRESH_S_MIN = 60.0, 2.0
"""The normal interval between volume updates, and the shorter interval that is used after a clock jump, in seconds."""
SETUP_ERRORS = (ConfigError, errors.ApiError, OSError, ValueError, OverflowError)  # ValueError: a bad field


class MountError(Exception):
    """A volume could not be set up. The failure has already been recorded as an event."""


class PodVolumes:
    """Sets up the volumes of one pod, and keeps their contents up to date."""

    def __init__(self, subject: PodState) -> None:
        self._subject = subject
        self._services = subject.services
        self._tokens = Tokens(subject.services)
        self._certificates = PodCertificates(subject)
        self._lock = asyncio.Lock()  # containers are prepared in parallel, and beside the updates
        self._is_due = asyncio.Event()
        self._interval_s = REFRESH_S
        self._is_closed = False
        self.claimed: dict[str, core.PersistentVolume | None] = {}
        """The PersistentVolumes of the claims that are set up, by claim name."""

    async def mount(self, pod: core.Pod, starting: core.Container | None = None, update: bool = False) -> None:
        """Set up the volumes that the pod's containers use. Raises MountError.

        An ephemeral container is included only if it is passed as ``starting``. With ``update``, existing volumes are
        refreshed too.
        """
        specs = [*pod.spec.initContainers, *pod.spec.containers, *filter(None, [starting])]
        async with self._lock:
            pod = self._subject.pod or pod  # the caller's version may be from before a long image pull
            paths = self._subject.volume_paths
            volumes = used_volumes(pod, specs)
            stale = set()
            if update:
                stale = {volume.name for volume in volumes if _needs_updates(pod, volume) or _is_auto_created(volume)}
            due = [volume for volume in volumes if volume.name not in paths or volume.name in stale]
            failures = {}
            if due and not self._is_closed:
                failures = await self._set_up_all(pod, due)
        for volume in volumes:
            if volume.name not in paths:
                raise MountError(failures.get(volume.name, "the pod has terminated"))

    def update_soon(self, repeats: bool = False) -> None:
        """Request an immediate update of the volumes.

        With ``repeats``, more updates follow at short intervals. This helps after a clock jump, when the API server may
        need time to recover.
        """
        if repeats:
            self._interval_s = REFRESH_S_MIN
        self._is_due.set()

    async def keep_updated(self) -> None:
        """Update the volumes until canceled."""
        # The threads of pods that started together would otherwise compete for the GIL at each update.
        jitter = random.uniform(0.9, 1)
        while True:
            try:
                async with asyncio.timeout(self._interval_s * jitter):
                    await self._is_due.wait()
            except TimeoutError:
                self._interval_s = Backoff(REFRESH_S_MIN, REFRESH_S).after(self._interval_s)
            self._is_due.clear()
            await self._update()

    async def close(self) -> None:
        """Stop updating the volumes, and wait for any update in progress. Call this before unmounting."""
        self._is_closed = True
        async with self._lock:
            self._subject.volume_paths.clear()

    async def _update(self) -> None:
        async with self._lock:
            pod = self._subject.pod
            paths = self._subject.volume_paths
            if pod is None or meta.is_deleting(pod) or is_terminal(pod) or self._is_closed:
                return
            volumes = [volume for volume in used_volumes(pod, containers_of(pod.spec)) if _needs_updates(pod, volume)]
            if not self._is_running():  # otherwise an earlier kubelet may have set them up
                volumes = [volume for volume in volumes if volume.name in paths]
            await self._set_up_all(pod, volumes)

    def _is_running(self) -> bool:
        runtime = self._subject.runtime
        return runtime is not None and not all(container.over for container in runtime.containers)

    async def _set_up_all(self, pod: core.Pod, volumes: Sequence[core.Volume]) -> dict[str, str]:
        """Set up or update the volumes, and return an error message for each failed volume, by name."""
        claiming = [volume for volume in volumes if claims.name_for(pod, volume)]
        projected = [volume for volume in volumes if is_projected(volume)]
        others = [volume for volume in volumes if volume not in (*claiming, *projected)]
        set_ups = [
            self._set_up_claims(pod, claiming),
            self._set_up_projected(pod, projected),
            *(self._try(pod, volume, self._subject.sources()) for volume in others),
        ]
        results = await gather(set_ups)
        failures = {}
        for name, cause in (item for result in results for item in result.items()):
            failures[name] = f'MountVolume.SetUp failed for volume "{name}" : {cause}'
            self._subject.event("Warning", FAILED_MOUNT, failures[name])
        return failures

    async def _set_up_claims(self, pod: core.Pod, volumes: Sequence[core.Volume]) -> dict[str, str]:
        """Set up the volumes that use PersistentVolumeClaims, and return any error messages by volume name."""
        if not volumes:
            return {}
        try:
            claimed = await fetch_claimed_volumes(self._services.client, _with_volumes(pod, volumes))
            # Acquire all claims together, or two pods could each hold a ReadWriteOncePod volume that the other needs.
            self._acquire(pod, claimed)
        except (ConfigError, errors.ApiError, OSError) as err:
            return {volume.name: full_disk.explain(err) for volume in volumes}
        self.claimed |= claimed
        failures: dict[str, str] = {}
        for volume in volumes:
            failures |= await self._try(pod, volume, replace(self._subject.sources(), claimed=claimed))
        return failures

    def _acquire(self, pod: core.Pod, claimed: nfs.Claimed) -> None:
        """Reserve the pod's ReadWriteOncePod volumes, and reject block volumes.

        Raises ConfigError only if the pod is not running yet. May also raise OSError.
        """
        is_new = not self._is_running()
        if is_new:
            refuse_block_volumes(pod, claimed)
        taken = exclusive.acquire(self._pod_dir(), claimed.values())
        if taken and is_new:
            mode = claims.READ_WRITE_ONCE_POD
            raise ConfigError(f"volume {taken} uses the {mode} access mode and is already in use by another pod")

    async def _set_up_projected(self, pod: core.Pod, volumes: Sequence[core.Volume]) -> dict[str, str]:
        """Write the volumes whose files come from the API, and return any error messages by volume name.

        All objects are fetched first, so that the volumes change almost together even if the API server is slow.
        """
        fetched: dict[str, Sources] = {}
        failures: dict[str, str] = {}

        async def fetch_for(volume: core.Volume) -> None:
            try:
                fetched[volume.name] = await self._fetch_sources(pod, volume)
            except SETUP_ERRORS as err:
                failures[volume.name] = full_disk.explain(err)

        await run_all(*map(fetch_for, volumes))
        for volume in volumes:
            if volume.name in fetched:
                failures |= await self._try(pod, volume, fetched[volume.name])
        return failures

    async def _fetch_sources(self, pod: core.Pod, volume: core.Volume) -> Sources:
        """Fetch the ConfigMaps, Secrets, tokens and certificates of one volume."""
        client = self._services.client
        map_names, secret_names = objects_of_volumes([volume])
        fetches: list[Coroutine[Any, Any, Any]] = [
            fetch(client, core.ConfigMap, map_names, pod.metadata.namespace),
            fetch(client, core.Secret, secret_names, pod.metadata.namespace),
            self._tokens.of(_with_volumes(pod, [volume])),
        ]
        maps, secrets, tokens = await gather(fetches)
        return replace(
            self._subject.sources(),
            config_maps=maps,
            secrets=secrets,
            tokens=tokens,
            trust_bundles=await fetch_trust_bundles(client, volume),
            credentials=await self._certificates.of(pod, volume),
        )

    async def _try(self, pod: core.Pod, volume: core.Volume, sources: Sources) -> dict[str, str]:
        """Set up or update one volume. Return ``{volume name: error message}`` on failure, or else an empty dict."""
        try:
            self._subject.volume_paths[volume.name] = await self._set_up(pod, volume, sources)
        except SETUP_ERRORS as err:
            return {volume.name: full_disk.explain(err)}
        return {}

    async def _set_up(self, pod: core.Pod, volume: core.Volume, sources: Sources) -> str:
        """Set up one volume, and return its path."""
        services = self._services
        services.volumes.check_mounts(pod, volume, sources)
        narrowed = _with_volumes(pod, [volume])
        mounted = await nfs.mount(narrowed, sources.claimed, self._pod_dir() / "volumes")
        if services.mounter is not None:
            mounted |= await services.mounter.mount(narrowed, sources.claimed)
        if mounted:
            return mounted[volume.name]
        path = await in_thread(services.volumes.mount, pod, volume, sources)
        is_new = volume.name not in self._subject.volume_paths
        if is_new and (note := services.volumes.describe_location(pod, volume, sources)):
            self._subject.event("Normal", "HostPathSubstitute", note)
        return str(path)

    def _pod_dir(self) -> Path:
        return self._services.volumes.pod_dir(self._subject.uid)


def _needs_updates(pod: core.Pod, volume: core.Volume) -> bool:
    """Return whether a volume needs periodic updates, for example for new file contents, tokens or expansion."""
    return is_projected(volume) or volume.volumeSource.HasField("csi") or bool(claims.name_for(pod, volume))


def _is_auto_created(volume: core.Volume) -> bool:
    """Return whether a volume is a hostPath of a type that is created when missing."""
    source = volume.volumeSource
    return source.HasField("hostPath") and source.hostPath.type in claims.CREATED_HOST_PATHS


def _with_volumes(pod: core.Pod, volumes: Sequence[core.Volume]) -> core.Pod:
    narrowed: core.Pod = meta.copy_of(pod)
    del narrowed.spec.volumes[:]
    narrowed.spec.volumes.extend(volumes)
    return narrowed


def affects_volumes(old: core.Pod, new: core.Pod) -> bool:
    """Return whether a pod's labels, annotations or spec changed. Any such change triggers a volume update."""
    if old.metadata.labels != new.metadata.labels or old.metadata.annotations != new.metadata.annotations:
        return True
    return old.spec != new.spec
