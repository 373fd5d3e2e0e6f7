"""The graph from each node to its pods, and from them to the objects that they name."""

import threading
from collections import defaultdict

from control.api import errors, references
from control.api.kinds import by_name
from control.api.references import Reference
from control.api.staticpods import is_mirror
from control.apiserver.store.cache import Cache, Cursor

PODS = by_name("pods")


class NodeGraph:
    """Follows the watch cache of pods by its changes, so a question costs a look at the pods of one node only."""

    def __init__(self, pods: Cache) -> None:
        self._pods = pods
        self._lock = threading.Lock()  # expressions in CEL ask the authorizer, perhaps beside the event loop
        self._changes: Cursor | None = None
        self._nodes: defaultdict[str, dict[str, set[Reference] | None]] = defaultdict(dict)
        """For each node, the keys of its pods and what they name: None until somebody asks."""

    def references(self, node: str) -> dict[str, set[Reference]]:
        """The objects that the pods of a node name, by namespace. Mirror pods give no rights, because the node writes
        them."""
        with self._lock:
            self._follow()
            pods, named = self._nodes.get(node, {}), defaultdict[str, set[Reference]](set)
            for key, known in pods.items():
                if (pod := self._pods.get(key)) is not None and not is_mirror(pod):
                    pods[key] = known = references.of_pod(pod) if known is None else known
                    named[pod.metadata.namespace] |= known
        return named

    def _follow(self) -> None:
        cursor, self._changes = self._changes, None  # if this call is interrupted, the next one begins anew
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
