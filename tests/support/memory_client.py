"""Stand-ins for the API server and for its watches, with which a test calls one ``sync`` of a controller."""

from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.kinds import by_message
from knarr.control.client import Informer
from knarr.control.client.messages import Page
from knarr.control.controllers.controller import Environment

NOW = 1_000_000.0


class MemoryClient:
    """The verbs of ``Client`` on objects in memory. It checks preconditions, and ignores finalizers and validation."""

    def __init__(self, *objects: Any) -> None:
        self.objects = {(type(obj), meta.key(obj)): meta.copy_of(obj) for obj in objects}
        self.deleted: dict[str, dict[str, Any]] = {}
        """The grace period and the propagation policy of each deletion, by the object's name."""

    def all(self, cls: type) -> list[Any]:
        return [obj for obj in self.objects.values() if type(obj) is cls]

    def _find(self, cls: type, name: str, namespace: str, uid: str = "", version: str = "") -> Any:
        obj = self.objects.get((cls, f"{namespace}/{name}" if namespace else name))
        if obj is None:
            raise errors.not_found(by_message(cls()), name)
        if uid not in ("", obj.metadata.uid) or version not in ("", obj.metadata.resourceVersion):
            raise errors.Conflict(f"{name} has changed")
        return obj

    async def get(self, cls: type, name: str, namespace: str = "") -> Any:
        return meta.copy_of(self._find(cls, name, namespace))

    async def create(self, obj: Any) -> Any:
        if (type(obj), meta.key(obj)) in self.objects:
            raise errors.AlreadyExists(meta.key(obj))
        self.objects[type(obj), meta.key(obj)] = meta.copy_of(obj)
        return obj

    async def update(self, obj: Any) -> Any:
        metadata = obj.metadata
        self._find(type(obj), metadata.name, metadata.namespace, metadata.uid, metadata.resourceVersion).CopyFrom(obj)
        return obj

    update_status = update_approval = update

    async def delete(
        self,
        cls: type,
        name: str,
        namespace: str = "",
        grace_period_seconds: int | None = None,
        propagation: str = "",
        uid: str = "",
        resource_version: str = "",
        dry_run: bool = False,
    ) -> Any:
        obj = self._find(cls, name, namespace, uid, resource_version)
        if not dry_run:
            del self.objects[cls, meta.key(obj)]
            self.deleted[name] = {"grace_s": grace_period_seconds, "propagation": propagation}
        return obj

    async def list(self, cls: type, namespace: str) -> Page[Any]:
        return Page([meta.copy_of(obj) for obj in self.all(cls) if obj.metadata.namespace == namespace], "")


def fill(informer: Informer[Any], *objects: Any) -> None:
    """Deliver objects to an informer, as its watch would."""
    for obj in objects:
        informer._put(obj)


def environment(*cached: Any, stored: Any = None, now: float = NOW) -> Environment:
    """An environment whose informers have ``cached``. Its server has the same objects, or else those of ``stored``."""
    env = Environment(MemoryClient(*(cached if stored is None else stored)), now=lambda: now)
    for obj in cached:
        fill(env.informer(type(obj)), obj)
    return env
