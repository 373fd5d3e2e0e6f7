"""Collects warnings about things that work in knarr, but would fail on a real Kubernetes cluster."""

import re
from collections.abc import Iterator
from typing import Any

from knarr.containers.leniencies import REASON, WARNING
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.rest import RestClient

TEST_NAMESPACE = re.compile(r".+-[0-9a-f]{8}")
"""Matches the namespace names that ``TemporaryCluster.namespace`` generates."""


def printed_leniencies(stderr: str) -> list[str]:
    """Extract the portability warnings from a ``ctl`` command's stderr."""
    return [line.removeprefix(WARNING) for line in stderr.splitlines() if line.startswith(WARNING)]


def recorded_leniencies(api: RestClient, reported: set[str], namespace: str = "") -> list[str]:
    """Return new portability warnings from the cluster's Events, and add their UIDs to ``reported``.

    If ``namespace`` is given, Events in other tests' namespaces are skipped.
    """
    by_message: dict[str, str] = {}  # all replicas of a workload have the same message
    for event in _events(api):
        uid = event["metadata"]["uid"]
        place = event["metadata"]["namespace"]
        obj = event["involvedObject"]
        if uid not in reported and (namespace in ("", place) or not TEST_NAMESPACE.fullmatch(place)):
            reported.add(uid)
            by_message.setdefault(event["message"], f"{obj['kind']} {place}/{obj['name']}: {event['message']}")
    return list(by_message.values())


def _events(api: RestClient) -> Iterator[dict[str, Any]]:
    try:
        yield from api.request("GET", f"/api/v1/events?fieldSelector=reason%3D{REASON}")["items"]
    except CtlError:  # the test has stopped the cluster
        return
