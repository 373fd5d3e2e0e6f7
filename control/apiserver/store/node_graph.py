"""The graph from each node to its pods, and from them to the objects that they reference."""

import threading
from collections import defaultdict

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.api.pods import references
from knarr.control.api.pods.references import Reference
from knarr.control.api.pods.staticpods import is_mirror
from knarr.control.apiserver.store.cache import Cache, Cursor

PODS = by_name("pods")


class NodeGraph:
    """An index from each node to the objects that its pods reference, updated from the pod watch cache."""

    def __init__(self, pods: Cache) -> None:
        self._pods = pods
        self._lock = threading.Lock()  # CEL expressions may call the authorizer from another thread
        self._changes: Cursor | None = None
        self._nodes: defaultdict[str, dict[str, set[Reference] | None]] = defaultdict(dict)
        """For each node, the keys of its pods and their references, which are None until first requested."""

    def references(self, node: str) -> dict[str, set[Reference]]:
        """Return the objects that a node's pods reference, by namespace.

        Mirror pods are ignored, because a node could otherwise create one to gain access to any object.
        """
        with self._lock:
            self._follow()
            pods = self._nodes.get(node, {})
            by_namespace = defaultdict[str, set[Reference]](set)
            for key, cached in pods.items():
                if (pod := self._pods.get(key)) is not None and not is_mirror(pod):
                    pods[key] = cached = references.of_pod(pod) if cached is None else cached
                    by_namespace[pod.metadata.namespace] |= cached
        return by_namespace

    def _follow(self) -> None:
        cursor, self._changes = self._changes, None  # if this call fails, the next one rebuilds the graph
        try:
            changes = cursor.take() if cursor is not None else None
        except errors.ApiError:  # the cache no longer has all changes since the last time
            changes = None
        if changes is None:
            cursor = self._pods.cursor(self._pods.revision)
            self._nodes.clear()
            for item in self._pods.items(PODS.registry_prefix):
                self._nodes[item.obj.spec.nodeName][item.key] = None
        for change in changes or ():
            if change.before is not None:
                self._nodes[change.before.spec.nodeName].pop(change.key, None)
            if change.now is not None:
                self._nodes[change.now.spec.nodeName][change.key] = None
        self._changes = cursor
