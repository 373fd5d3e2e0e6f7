"""The apiserver's metrics, under the names of Kubernetes' apiserver."""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from knarr.control.api.kind import STORED
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.store.feed import Feed
from knarr.processes.metrics import Histogram, Text

if TYPE_CHECKING:
    from knarr.control.apiserver.requests.request import Attributes

VERBS = {
    "get": "GET",
    "list": "LIST",
    "watch": "WATCH",
    "create": "POST",
    "update": "PUT",
    "patch": "PATCH",
    "delete": "DELETE",
    "deletecollection": "DELETECOLLECTION",
}
"""Maps authorization verbs to the verbs in Kubernetes' metrics."""

STREAMS = ("exec", "attach", "portforward", "proxy", "log")
"""The long-running subresources, where the client decides how long a request lasts."""

PODS = by_name("pods")
NODES = by_name("nodes")


class RequestMetrics:
    """Counts requests by verb, resource and code, and measures the duration of all but long-running ones."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, str, int]] = Counter()
        self._durations: defaultdict[str, Histogram] = defaultdict(Histogram)

    def observe_request(self, attributes: Attributes, code: int, seconds: float) -> None:
        """Count one request."""
        verb = VERBS.get(attributes.verb, attributes.verb.upper())
        (resource, _, part) = attributes.resource.partition("/")
        self._counts[verb, resource, code] += 1
        if verb != "WATCH" and part not in STREAMS:
            self._durations[verb].observe(seconds)

    def write(self, text: Text) -> None:
        """Write the metrics."""
        for (verb, resource, code), count in sorted(self._counts.items()):
            labels = {"verb": verb, "resource": resource, "code": str(code)}
            text.counter("apiserver_request_total", "Requests, by their result.", count, **labels)
        for verb, durations in sorted(self._durations.items()):
            help_text = "How long requests took."
            text.histogram("apiserver_request_duration_seconds", help_text, durations, f'verb="{verb}"')


def write_objects(text: Text, feed: Feed) -> None:
    """Write metrics for the number of stored objects, pods by phase, and nodes by readiness."""
    for kind in feed.kinds.served():
        if kind.source == STORED and not kind.stored_as:
            text.gauge("apiserver_storage_objects", "Objects.", len(feed.cache(kind)), resource=kind.resource)
    pods = [item.obj for item in feed.cache(PODS).items(PODS.registry_prefix)]
    phases = Counter({"Pending": 0, "Running": 0, "Succeeded": 0, "Failed": 0})
    phases.update(pod.status.phase or "Pending" for pod in pods)
    for phase, count in phases.items():
        text.gauge("knarr_pods", "Pods, by their phase.", count, phase=phase)
    nodes = [item.obj for item in feed.cache(NODES).items(NODES.registry_prefix)]
    ready = sum(any(c.type == "Ready" and c.status == "True" for c in node.status.conditions) for node in nodes)
    text.gauge("knarr_nodes", "Nodes, by whether they are ready.", ready, ready="true")
    text.gauge("knarr_nodes", "Nodes, by whether they are ready.", len(nodes) - ready, ready="false")
