"""The ConfigMap through which the web UI shows a project, and requests rebuilds.

The loop writes the key ``status``. The UI adds ``rebuild`` or ``rebuild.SERVICE``, which the loop
removes before it builds. Both send patches, so neither overwrites the other's keys.
"""

import json
import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from knarr.control.client import Client, errors
from knarr.control.insight.log_errors import find_error
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.markers import STATUS_PREFIX
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.rpc.blocking_client import run_blocking

STATUS_LABEL = "knarr.dev/dev-status"
REBUILD = "rebuild"
CHECK_S = 1.0
VERSION = 1
ERROR_CHARACTERS_MAX = 4000
LOG_CHARACTERS_MAX = 16_000
ALL_LOGS_CHARACTERS_MAX = 120_000
"""The size limit for the build logs of all services together, which must fit into one ConfigMap."""


class WebStatus:
    """Reads and writes the ConfigMap that holds a project's status for the web UI.

    API errors are ignored, because the namespace may not exist yet, and the edit loop already reports an unreachable
    cluster.
    """

    def __init__(self, client: Client, project: str, namespace: str) -> None:
        self._client = client
        self._project = project
        self._name = STATUS_PREFIX + project
        self._namespace = namespace
        self._published = ""
        self._next_check = 0.0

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

    def begin_edit(self) -> None:
        """Start a new trace, so that ``ctl undo`` treats the following writes as one change."""
        trace_id = os.urandom(16).hex()
        self._client.set_trace_id(trace_id)
        # This write makes the change appear in the history even if it only syncs files.
        patch = {"metadata": {"annotations": {"knarr.dev/edit": trace_id}}}
        with suppress(errors.ApiError):
            run_blocking(self._client.patch(ConfigMap, self._name, patch, self._namespace))

    def take_rebuild_requests(self) -> list[str]:
        """Return and clear the names of the services that the web UI asked to rebuild.

        An empty name means all services.
        """
        if time.monotonic() < self._next_check:
            return []
        self._next_check = time.monotonic() + CHECK_S
        try:
            config_map = run_blocking(self._client.get(ConfigMap, self._name, self._namespace))
            keys = [key for key in config_map.data if key.partition(".")[0] == REBUILD]
            if keys:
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
    """Return the project's status as the JSON document that the web UI reads."""
    build_count = sum(status.has_build for status in statuses)
    log_size = min(LOG_CHARACTERS_MAX, ALL_LOGS_CHARACTERS_MAX // (build_count or 1))
    document = {
        "version": VERSION,
        **project,
        "canRebuild": True,
        "error": error[-ERROR_CHARACTERS_MAX:],
        "services": [_describe_service(status, log_size) for status in statuses],
    }
    return json.dumps(document)


def _describe_service(status: ServiceStatus, log_size: int) -> dict[str, object]:
    build = status.build
    log = build.log[-log_size:]
    return {
        "name": status.name,
        "state": status.state,
        "builtAt": int(build.finished_at),
        "buildSeconds": round(build.seconds, 1),
        "error": status.error[-ERROR_CHARACTERS_MAX:],
        "urls": status.urls,
        "pods": status.pods,
        "url": status.url,
        "workload": status.workload._asdict() if status.workload else None,
        "containers": status.containers,
        "canRebuild": status.has_build,
        "buildFailed": bool(build.error),
        "buildLog": log,
        "buildErrorLine": find_error(log.split("\n")).position if build.error else -1,
    }
