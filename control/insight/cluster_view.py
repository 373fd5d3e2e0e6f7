"""A read-only view of the cluster for explanations: the objects that the caller may read, now or in the past. Pure."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from knarr.control.api import meta
from knarr.control.api.gateway import names as gateway_api
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN, Kinds
from knarr.control.api.meta import ApiObject
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr.insight_pb2 import ObjectRef
from knarr.protos.knarr.stream_pb2 import ContainerRef, LogRequest

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import Caller, InspectResponse, ProbeResponse, Socket

Read = Callable[[Kind, str], Sequence[Any] | None]
"""Returns the objects of a kind in a namespace ("" is all); None if the caller may not read them."""

Allows = Callable[[str, str, str, str, str], bool]
"""Whether a user is authorized, given user, verb, API group, resource and namespace. False if it is not known."""


T = TypeVar("T")

TOPICS = {
    "log": ("get", "pods/log"),
    "previous log": ("get", "pods/log"),
    "sockets": ("get", "pods/log"),
    "container": ("get", "pods/log"),
    "callers": ("get", "pods/log"),
    "probe": ("create", "pods/portforward"),
    "listener": ("get", "services/proxy"),
}
"""The topics of queries to the nodes, each with the permission that it requires."""
CONNECTING_TOPICS = ("probe", "listener")
"""The topics of queries that an application notices."""


class NodeQuery(NamedTuple):
    """A query to the nodes. It is about a Service for ``callers`` and ``listener``, and otherwise about a pod.

    ``port`` to ``path`` are those of ``ProbeRequest`` in node.proto. ``node`` is the node that connects to a listener.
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


def log_request(question: NodeQuery) -> LogRequest:
    """The request that fetches the log for a query."""
    target = ContainerRef(namespace=question.namespace, pod=question.name, container=question.container)
    return LogRequest(target=target, previous=question.topic == "previous log", tail_lines=50, limit_bytes=64 << 10)


def log_lines(data: bytes) -> list[str]:
    """The result of a log query, from the response to that request."""
    return data.decode(errors="replace").splitlines()


ABSENT = "absent"
"""The result of a sockets query if the node runs no such container."""


class ClusterView:
    """Looks up objects by the plural of their kind. ``now`` is the time, in seconds since 1970.

    Logs, sockets and probes come from the nodes. An explanation that needs them gets nothing at first, and its
    query is added to ``questions``. The caller may query the nodes, store the results in ``responses``, and run the
    explanation again.
    """

    def __init__(self, read: Read, now: float, kinds: Kinds = KNOWN, allows: Allows = lambda *_: False) -> None:
        self._read = read
        self.now = now
        self._kinds = kinds
        self.allows = allows
        self.questions: dict[NodeQuery, None] = {}
        self.responses: dict[NodeQuery, Any] = {}
        self.denied: set[str] = set()
        """The topics of queries that the caller is not permitted to make."""
        self.is_passive = False
        """Whether to omit the queries of ``CONNECTING_TOPICS``."""
        self._computed: dict[Any, Any] = {}
        self._groups: dict[tuple[str, str], dict[str, Any]] = {}
        self._known: dict[tuple[str, str], dict[str, Any] | None] = {}
        self.hidden: set[str] = set()
        """The plurals of kinds that an explanation needed and the caller may not read."""

    def list(self, plural: str, namespace: str = "") -> Iterable[Any]:
        """The objects of a kind; none if they are hidden."""
        return self._objects(plural, namespace).values()

    def get(self, plural: str, key: str) -> Any | None:
        """The object with a key: ``namespace/name``, or the name for kinds without namespaces."""
        return self._objects(plural, meta.split_key(key)[0]).get(key)

    def visible(self, plural: str, namespace: str = "") -> Collection[Any] | None:
        """The objects of a kind; None if the caller may not list them. Unlike ``list``, it does not update ``hidden``.

        Use this for other namespaces, because ``hidden`` does not distinguish them.
        """
        objects = self._load(plural, namespace)
        return None if objects is None else objects.values()

    def peek(self, plural: str, key: str) -> Any | None:
        """Like ``get``, but does not update ``hidden``."""
        return (self._load(plural, meta.split_key(key)[0]) or {}).get(key)

    def resolve(self, ref: ObjectRef) -> Any | None:
        """The object that an explanation refers to."""
        kind = self._kinds.by_kind(ref.api_version, ref.kind)
        return self.get(kind.resource if kind.custom else kind.plural, f"{ref.namespace}/{ref.name}".removeprefix("/"))

    def custom_kind(self, resource: str) -> Kind | None:
        """The preferred version of a custom resource, given as ``plural.group``; None if its CRD is not installed."""
        return next(iter(self._kinds.defined().get(resource, ())), None)

    def lacks(self, plural: str, key: str) -> bool:
        """Whether an object is known not to exist. A hidden object may exist."""
        return self.get(plural, key) is None and plural not in self.hidden

    def of(self, obj: ApiObject, plural: str) -> Sequence[Any]:
        """The objects of a kind that ``obj`` controls; for events, those about it."""
        namespace = obj.metadata.namespace
        if (plural, namespace) not in self._groups:
            groups = self._groups[plural, namespace] = {}
            for item in self.list(plural, namespace):
                if parent := item.involvedObject if plural == "events" else meta.controller_of(item):
                    groups.setdefault(parent.uid, []).append(item)
        members: Sequence[Any] = self._groups[plural, namespace].get(obj.metadata.uid, ())
        return members

    def log(self, pod: core.Pod, container: str, previous: bool = False) -> Sequence[str]:
        """The last lines of a container's log; none if they are not known."""
        return self._query("previous log" if previous else "log", pod, container) or ()

    def sockets(self, pod: core.Pod) -> "Sequence[Socket] | None":
        """The listening sockets in a pod's network namespace; None if they are not known."""
        sockets = self._sockets(pod)
        return None if sockets is ABSENT or pod.spec.hostNetwork else sockets

    def is_absent(self, pod: core.Pod) -> bool:
        """Whether the node reports no such container, although the pod's status says that it is running."""
        return self._sockets(pod) is ABSENT

    def callers(self, service: core.Service) -> "Sequence[Caller] | None":
        """The clients that have connected to a service recently; None if not known."""
        callers: Sequence[Caller] | None = self._query("callers", service, "")
        return callers

    def probe(
        self, pod: core.Pod, port: int, protocol: str = "", host: str = "", path: str = ""
    ) -> "ProbeResponse | None":
        """The result of a connection to a pod from its node; None if not known."""
        if pod.spec.hostNetwork:  # its ports are those of the node
            return None
        result: ProbeResponse | None = self._query("probe", pod, "", port=port, protocol=protocol, host=host, path=path)
        return result

    def probe_listener(self, service: core.Service, port: int, node: str = "") -> "ProbeResponse | None":
        """Like ``probe``, for a connection to a Service's cluster IP from a node, by default from any."""
        result: ProbeResponse | None = self._query("listener", service, "", port=port, node=node)
        return result

    def container(self, pod: core.Pod, name: str) -> "InspectResponse | None":
        """What a container was created from; None if not known."""
        facts: InspectResponse | None = self._query("container", pod, name)
        return facts

    def why_unknown(self, topic: str) -> str:
        """Why a query has no result."""
        if self.is_passive and topic in CONNECTING_TOPICS:
            return "only 'ctl why' connects to the application"
        return (
            f"requires permission to {' '.join(TOPICS[topic])}" if topic in self.denied else "no result from the node"
        )

    def cached(self, compute: "Callable[[ClusterView, str], T]", namespace: str) -> T:
        """``compute(self, namespace)``, computed once for all objects that are explained with this view."""
        if (compute, namespace) not in self._computed:
            self._computed[compute, namespace] = compute(self, namespace)
        result: T = self._computed[compute, namespace]
        return result

    def nearby(self, plural: str, namespace: str) -> Collection[Any]:
        """The objects of a kind in all namespaces if the caller may list them, and otherwise those of one."""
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
            objects = () if is_uninstalled else self._read(self._kinds.by_name(plural), namespace)
            self._known[plural, namespace] = None if objects is None else {meta.key(obj): obj for obj in objects}
        return self._known[plural, namespace]

    def events(self, obj: ApiObject) -> Sequence[core.Event]:
        """The events about an object, the oldest first."""
        return sorted(self.of(obj, "events"), key=lambda event: event.lastTimestamp.seconds or event.eventTime.seconds)

    def last_event(self, obj: ApiObject, *reasons: str) -> core.Event | None:
        """The newest event with one of the given reasons."""
        return next((event for event in reversed(self.events(obj)) if event.reason in reasons), None)
