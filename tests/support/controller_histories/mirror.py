"""A copy of a control plane's objects, which watches keep up to date."""

import json
import re
import socket
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException, HTTPResponse

from support.controller_histories.api import path_of
from support.controller_scenarios.cluster import Json
from support.controller_scenarios.comparison import COMPARED
from support.envtest import ControlPlane

WATCHED = (
    *COMPARED,
    *("certificatesigningrequests", "clusterroles", "configmaps", "events", "herds", "horizontalpodautoscalers"),
    *("namespaces", "nodes", "persistentvolumes", "resourceclaims", "serviceaccounts", "servicecidrs", "services"),
    *("validatingadmissionpolicies", "volumeattachments"),
)
HISTORY = re.compile(r"\bh\d{4}")
"""Matches the namespace of a history. The history's objects outside that namespace have it in their names."""


class Mirror:
    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.changed_at: defaultdict[str, float] = defaultdict(float)
        """The monotonic time of the last change of each history."""
        self.leniencies: defaultdict[str, list[str]] = defaultdict(list)
        """The messages of each history's NotPortable events."""
        self.active: set[str] = set()
        """The histories that are being played."""
        self.written: list[bytes] = []
        """The JSON of every watch event so far."""
        self._objects: defaultdict[str, dict[tuple[str, str], Json]] = defaultdict(dict)
        self._cluster_info: dict[str, str] = {}
        self._lock = threading.Lock()
        self._ended: list[str] = []

    def objects(self, history: str) -> defaultdict[str, list[Json]]:
        """Return a history's objects by their plural."""
        assert not self._ended, f"the watches of {self._ended} have ended"
        found = defaultdict(list)
        with self._lock:
            for (plural, _), obj in self._objects[history].items():
                found[plural].append(obj)
        return found

    def signatures(self, history: str) -> dict[str, str]:
        """Return the entries of the cluster-info ConfigMap that belong to a history's bootstrap tokens."""
        return {key: value for key, value in self._cluster_info.items() if history in key}

    @contextmanager
    def watching(self) -> Iterator[Mirror]:
        with ExitStack() as stack:
            pool = stack.enter_context(ThreadPoolExecutor(len(WATCHED)))
            for plural in WATCHED:
                connection = stack.enter_context(closing(self.plane.connect()))
                selector = "&fieldSelector=reason=NotPortable" if plural == "events" else ""
                connection.request("GET", f"{path_of(plural)}?watch=true&timeoutSeconds=36000{selector}")
                response = connection.getresponse()
                assert response.status == 200, response.read()
                stack.callback(pool.submit(self._follow, plural, response).result)
                stack.callback(connection.sock.shutdown, socket.SHUT_RDWR)
            yield self

    def _follow(self, plural: str, response: HTTPResponse) -> None:
        try:
            with suppress(OSError, HTTPException):
                for line in response:
                    event = json.loads(line)
                    self.written.append(line)
                    self._record(plural, event["object"], exists=event["type"] != "DELETED")
        finally:
            self._ended.append(plural)

    def _record(self, plural: str, obj: Json, exists: bool) -> None:
        metadata = obj["metadata"]
        metadata.pop("managedFields", None)
        if metadata["name"] == "cluster-info":
            self._cluster_info = obj["data"]
        match = HISTORY.search(f"{metadata.get('namespace')} {metadata['name']} {obj.get('spec', {}).get('nodeName')}")
        if match is None:
            return
        history = match[0]
        with self._lock:
            self.changed_at[history] = time.monotonic()
            if plural == "events":
                self.leniencies[history].append(obj["message"])
            elif exists:
                self._objects[history][plural, metadata["name"]] = obj
            else:
                del self._objects[history][plural, metadata["name"]]
