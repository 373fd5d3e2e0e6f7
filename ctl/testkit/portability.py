"""Reports what has worked in a test only because knarr is more lenient than Kubernetes."""

import re
from collections.abc import Iterator
from typing import Any

from knarr.containers.leniencies import REASON, WARNING
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.rest import RestClient

TEST_NAMESPACE = re.compile(r".+-[0-9a-f]{8}")
"""The names that ``TemporaryCluster.namespace`` generates."""


def printed_leniencies(stderr: str) -> list[str]:
    """Those that a command of ``ctl`` has warned of."""
    return [line.removeprefix(WARNING) for line in stderr.splitlines() if line.startswith(WARNING)]


def recorded_leniencies(api: RestClient, reported: set[str], namespace: str = "") -> list[str]:
    """Those in events whose UIDs are not in ``reported`` yet. With a ``namespace``, other tests' events are omitted."""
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
