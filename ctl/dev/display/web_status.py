"""The ConfigMap through which the web UI shows a project, and requests rebuilds.

The loop writes the key ``status``. The UI adds ``rebuild`` or ``rebuild.SERVICE``, which the loop removes before it
builds. Both send patches, so neither overwrites the other's keys.
"""

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from knarr.control.client import Client, errors
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.watch.builder import Build
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.rpc.blocking_client import run_blocking

STATUS_LABEL = "knarr.dev/dev-status"
REBUILD = "rebuild"
CHECK_S = 1.0
VERSION = 1
ERROR_CHARACTERS_MAX = 4000
LOG_CHARACTERS_MAX, ALL_LOGS_CHARACTERS_MAX = 16_000, 120_000
"""Of one build log and of all, which must fit into a ConfigMap."""


class WebStatus:
    """It ignores errors: the namespace may not exist yet, and the loop itself reports a cluster that is down."""

    def __init__(self, client: Client, project: str, namespace: str) -> None:
        self._client, self._project, self._name, self._namespace = client, project, f"ctl-dev-{project}", namespace
        self._published, self._next_check = "", 0.0

    def publish(self, document: str) -> None:
        """Store the status, if it has changed."""
        if document == self._published:
            return
        with suppress(errors.ApiError):
            try:
                self._patch({"status": document})
            except errors.NotFound:
                metadata = {"name": self._name, "namespace": self._namespace, "labels": {STATUS_LABEL: self._project}}
                run_blocking(self._client.create(ConfigMap(metadata=metadata, data={"status": document})))
            self._published = document

    def take_rebuild_requests(self) -> list[str]:
        """The services that the UI wants rebuilt. An empty name stands for all."""
        if time.monotonic() < self._next_check:
            return []
        self._next_check = time.monotonic() + CHECK_S
        try:
            data = run_blocking(self._client.get(ConfigMap, self._name, self._namespace)).data
            if keys := [key for key in data if key.partition(".")[0] == REBUILD]:
                self._patch(dict.fromkeys(keys))
        except errors.ApiError:
            self._published = ""  # it may have been deleted
            return []
        return [key.partition(".")[2] for key in keys]

    def delete(self) -> None:
        """Remove the project from the web UI."""
        with suppress(errors.ApiError):
            run_blocking(self._client.delete(ConfigMap, self._name, self._namespace))

    def _patch(self, data: dict[str, str | None]) -> None:
        run_blocking(self._client.patch(ConfigMap, self._name, {"data": data}, self._namespace))


def to_document(project: Mapping[str, str], error: str, statuses: Sequence[ServiceStatus]) -> str:
    """The JSON that the web UI reads. ``project`` has its name, its directory and where it runs."""
    log_size = min(LOG_CHARACTERS_MAX, ALL_LOGS_CHARACTERS_MAX // (sum(item.has_build for item in statuses) or 1))
    services = [
        {
            "name": status.name,
            "state": status.state,
            "builtAt": int(status.build.finished_at),
            "buildSeconds": round(status.build.seconds, 1),
            "error": status.error[-ERROR_CHARACTERS_MAX:],
            "urls": status.urls,
            "pods": status.pods,
            "url": status.url,
            "workload": status.workload and status.workload._asdict(),
            "containers": status.containers,
            "canRebuild": status.has_build,
            **_build_log(status.build, log_size),
        }
        for status in statuses
    ]
    error = error[-ERROR_CHARACTERS_MAX:]
    return json.dumps({"version": VERSION, **project, "canRebuild": True, "error": error, "services": services})


def _build_log(build: Build, size: int) -> dict[str, object]:
    log = build.log[-size:]
    errors = [number for number, line in enumerate(log.split("\n")) if build.error and line.startswith("error: ")]
    return {"buildFailed": bool(build.error), "buildLog": log, "buildErrorLine": max(errors, default=-1)}
