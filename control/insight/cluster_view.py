"""A read-only view of the cluster objects that the user may read, for ``ctl why`` and related commands.

This module is pure (it does no I/O).
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from knarr.control.api import meta
from knarr.control.api.gateway import names as gateway_api
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, Kinds
from knarr.control.api.meta import ApiObject
from knarr.control.insight.log_errors import LINES_READ
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr.insight_pb2 import ObjectRef
from knarr.protos.knarr.stream_pb2 import ContainerRef, LogRequest

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import Caller, InspectResponse, ProbeResponse, Socket

Read = Callable[[Kind, str], Sequence[Any] | None]
"""A callback that lists the objects of a kind in a namespace ("" for all), or returns None if access is denied."""

Allows = Callable[[str, str, str, str, str], bool]
"""A callback that checks authorization for (user, verb, API group, resource, namespace). It returns False if unsure."""


TOPICS = {
    "log": ("get", "pods/log"),
    "previous log": ("get", "pods/log"),
    "sockets": ("get", "pods/log"),
    "container": ("get", "pods/log"),
    "callers": ("get", "pods/log"),
    "probe": ("create", "pods/portforward"),
    "listener": ("get", "services/proxy"),
}
"""The kinds of diagnostic query that can be sent to a node, and the permission that each kind requires."""
CONNECTING_TOPICS = ("probe", "listener")
"""The kinds of node query that open a connection to the application."""


class NodeQuery(NamedTuple):
    """A request for diagnostic data from a node, such as a log or a connection test.

    ``name`` is a Service for the topics "callers" and "listener", and a pod for all other topics. ``node`` selects the
    node from which to connect to a Service.
    """

    topic: str
    namespace: str
    name: str
    container: str = ""
    port: int = 0
    protocol: str = ""
    host: str = ""
    path: str = ""
    node: str = ""
    lines: int = LINES_READ


def log_request(question: NodeQuery) -> LogRequest:
    """Build a request for the last lines of a container's log."""
    target = ContainerRef(namespace=question.namespace, pod=question.name, container=question.container)
    previous = question.topic == "previous log"
    limit = (64 if question.lines <= LINES_READ else 256) << 10
    return LogRequest(target=target, previous=previous, tail_lines=question.lines, limit_bytes=limit)


def log_lines(data: bytes) -> list[str]:
    """Decode log data into lines."""
    return data.decode(errors="replace").splitlines()


ABSENT = "absent"
"""The result of a query for listening sockets when the container is not running on the node."""


class ClusterView:
    """A cached, read-only view of the cluster that respects the user's permissions.

    Objects are looked up by resource name, such as "pods". Data from nodes, such as logs, is not fetched directly.
    Instead, each request is recorded in ``questions``. The caller fetches the data, stores it in ``responses``, and
    runs the explanation again.
    """

    def __init__(self, read: Read, now: float, kinds: Kinds = KNOWN, allows: Allows = lambda *_: False) -> None:
        self._read = read
        self.now = now
        self._kinds = kinds
        self._custom = {resource: versions[0] for resource, versions in kinds.defined().items()}
        """A snapshot of the custom kinds, which is needed because a CRD may be deleted during an explanation."""
        self.allows = allows
        self.questions: dict[NodeQuery, None] = {}
        self.responses: dict[NodeQuery, Any] = {}
        self.denied: set[str] = set()
        """The kinds of node query, such as "log", for which the user lacks permission."""
        self.is_passive = False
        """Whether to skip the checks that would connect to the application."""
        self._computed: dict[Any, Any] = {}
        self._groups: dict[tuple[str, str], dict[str, Any]] = {}
        self._known: dict[tuple[str, str], dict[str, Any] | None] = {}
        self.hidden: set[str] = set()
        """The resources, such as "nodes", that an explanation needed but the user may not read."""

    def list(self, plural: str, namespace: str = "") -> Iterable[Any]:
        """Return the objects of a resource. The result is empty if the user may not list them."""
        return self._objects(plural, namespace).values()

    def get(self, plural: str, key: str) -> Any | None:
        """Return an object by ``namespace/name``, or by name if it is cluster-scoped.

        Return None if it is not found.
        """
        return self._objects(plural, meta.split_key(key)[0]).get(key)

    def visible(self, plural: str, namespace: str = "") -> Collection[Any] | None:
        """Return the objects of a resource, or None if the user may not list them.

        A denial is not recorded in ``hidden``, so this method is suitable for looking into other namespaces.
        """
        objects = self._load(plural, namespace)
        return None if objects is None else objects.values()

    def peek(self, plural: str, key: str) -> Any | None:
        """Look up an object by key, without recording a permission denial."""
        return (self._load(plural, meta.split_key(key)[0]) or {}).get(key)

    def resolve(self, ref: ObjectRef) -> Any | None:
        """Return the object that a reference points to, or None."""
        kind = self._kinds.by_kind(ref.api_version, ref.kind)
        return self.get(kind.resource if kind.custom else kind.plural, f"{ref.namespace}/{ref.name}".removeprefix("/"))

    def custom_kind(self, resource: str) -> Kind | None:
        """Return the preferred version of the custom resource ``plural.group``, or None if its CRD is not installed."""
        return self._custom.get(resource)

    def custom_kinds(self) -> Sequence[Kind]:
        """Return the preferred version of each custom resource."""
        return [*self._custom.values()]

    def lacks(self, plural: str, key: str) -> bool:
        """Return whether an object definitely does not exist.

        The result is False if the user may not list the resource.
        """
        return self.get(plural, key) is None and plural not in self.hidden

    def of(self, obj: ApiObject, plural: str) -> Sequence[Any]:
        """Return the objects of a resource that ``obj`` controls. For "events", return the events about ``obj``."""
        namespace = obj.metadata.namespace
        if (plural, namespace) not in self._groups:
            groups = self._groups[plural, namespace] = {}
            for item in self.list(plural, namespace):
                if parent := item.involvedObject if plural == "events" else meta.controller_of(item):
                    groups.setdefault(parent.uid, []).append(item)
        members: Sequence[Any] = self._groups[plural, namespace].get(obj.metadata.uid, ())
        return members

    def log(self, pod: core.Pod, container: str, previous: bool = False, lines: int = LINES_READ) -> Sequence[str]:
        """Return the last lines of a container's log, or an empty sequence if the log is unavailable."""
        return self._query("previous log" if previous else "log", pod, container, lines=lines) or ()

    def is_log_empty(self, pod: core.Pod, container: str, previous: bool) -> bool:
        """Whether a container's log is available and has no lines."""
        lines = self._query("previous log" if previous else "log", pod, container, lines=LINES_READ)
        return lines is not None and not lines

    def sockets(self, pod: core.Pod) -> Sequence[Socket] | None:
        """Return the listening sockets in a pod's network namespace, or None if they are unknown."""
        sockets = self._sockets(pod)
        return None if sockets is ABSENT or pod.spec.hostNetwork else sockets

    def is_absent(self, pod: core.Pod) -> bool:
        """Whether the node reports no such container, although the pod's status says that it is running."""
        return self._sockets(pod) is ABSENT

    def callers(self, service: core.Service) -> Sequence[Caller] | None:
        """Return the clients that recently connected to a Service, or None if they are unknown."""
        callers: Sequence[Caller] | None = self._query("callers", service, "")
        return callers

    def probe(
        self, pod: core.Pod, port: int, protocol: str = "", host: str = "", path: str = ""
    ) -> ProbeResponse | None:
        """Return the result of a test connection to a pod from its node, or None if no result is available."""
        if pod.spec.hostNetwork:  # its ports are those of the node
            return None
        result: ProbeResponse | None = self._query("probe", pod, "", port=port, protocol=protocol, host=host, path=path)
        return result

    def probe_listener(self, service: core.Service, port: int, node: str = "") -> ProbeResponse | None:
        """Return the result of a test connection to a Service's cluster IP, or None if no result is available."""
        result: ProbeResponse | None = self._query("listener", service, "", port=port, node=node)
        return result

    def container(self, pod: core.Pod, name: str) -> InspectResponse | None:
        """Return the node's report on a container's image, environment and files, or None if it is unavailable."""
        facts: InspectResponse | None = self._query("container", pod, name)
        return facts

    def why_unknown(self, topic: str) -> str:
        """Return a message that explains why data from a node is unavailable."""
        if self.is_passive and topic in CONNECTING_TOPICS:
            return "only 'ctl why' connects to the application"
        return (
            f"requires permission to {' '.join(TOPICS[topic])}" if topic in self.denied else "no result from the node"
        )

    def cached[T](self, compute: Callable[[ClusterView, str], T], namespace: str) -> T:
        """Return ``compute(self, namespace)``, caching the result."""
        if (compute, namespace) not in self._computed:
            self._computed[compute, namespace] = compute(self, namespace)
        result: T = self._computed[compute, namespace]
        return result

    def nearby(self, plural: str, namespace: str) -> Collection[Any]:
        """List a resource in all namespaces, falling back to ``namespace`` if the user lacks permission."""
        return self.visible(plural) or self.visible(plural, namespace) or ()

    def _sockets(self, pod: core.Pod) -> Any:
        running = (status.name for status in pod.status.containerStatuses if status.state.HasField("running"))
        return self._query("sockets", pod, name) if (name := next(running, "")) else None

    def _query(self, topic: str, obj: ApiObject, container: str, **details: Any) -> Any:
        if self.is_passive and topic in CONNECTING_TOPICS:
            return None
        question = NodeQuery(topic, obj.metadata.namespace, obj.metadata.name, container, **details)
        if question not in self.responses:
            self.questions[question] = None
        return self.responses.get(question)

    def _objects(self, plural: str, namespace: str) -> Mapping[str, Any]:
        objects = self._load(plural, namespace)
        if objects is None:
            self.hidden.add(plural)
        return objects or {}

    def _load(self, plural: str, namespace: str) -> Mapping[str, Any] | None:
        if (plural, namespace) not in self._known:
            is_uninstalled = plural in gateway_api.RESOURCES and self.custom_kind(plural) is None
            objects = () if is_uninstalled else self._read(self._kind(plural), namespace)
            self._known[plural, namespace] = None if objects is None else {meta.key(obj): obj for obj in objects}
        return self._known[plural, namespace]

    def _kind(self, plural: str) -> Kind:
        return self.custom_kind(plural) or self._kinds.by_name(plural)

    def events(self, obj: ApiObject) -> Sequence[core.Event]:
        """The events about an object, the oldest first."""
        return sorted(self.of(obj, "events"), key=lambda event: event.lastTimestamp.seconds or event.eventTime.seconds)

    def last_event(self, obj: ApiObject, *reasons: str) -> core.Event | None:
        """The newest event with one of the given reasons."""
        return next((event for event in reversed(self.events(obj)) if event.reason in reasons), None)
