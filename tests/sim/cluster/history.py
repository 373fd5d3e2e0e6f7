"""Every version of every object that the store has held, and who wrote it. The invariants are checked against this."""

from collections import defaultdict
from dataclasses import dataclass
from typing import Any

from sim.cluster.transport import Call, current_call

from knarr.control.api import meta
from knarr.control.api.codec import MAGIC, from_envelope


def kind_of(obj):
    """Return the kind of an object, such as "Pod"."""
    return type(obj).__name__


def name_of(obj):
    """Describe an object for the trace. The start of the UID distinguishes objects that have the same name."""
    return f"{kind_of(obj)} {meta.key(obj).removeprefix('app/')}#{obj.metadata.uid[:4]}"


def is_active(pod):
    """Return whether a pod is neither finished nor being deleted."""
    return not meta.pod_is_finished(pod) and not meta.is_deleting(pod)


@dataclass
class Write:
    """A change to one object. ``old`` is None for a creation, and ``new`` is None for a removal."""

    old: Any
    new: Any
    revision: int
    at: float
    call: Call | None
    """The request that caused the change, or None if an API server acted by itself."""

    def __post_init__(self):
        self.obj = self.new or self.old
        self.kind = kind_of(self.obj)
        self.actor = self.call.actor if self.call else "apiserver"

    @property
    def starts_deletion(self):
        """Whether this is the first write that removes the object or marks it for deletion."""
        return bool(self.old) and not meta.is_deleting(self.old) and (not self.new or meta.is_deleting(self.new))

    def drops(self, finalizer):
        """Return whether the write removes ``finalizer``."""
        remaining = self.new.metadata.finalizers if self.new else ()
        return bool(self.old) and finalizer in self.old.metadata.finalizers and finalizer not in remaining

    def __str__(self):
        verb = "creates" if not self.old else "removes" if not self.new else "updates"
        return f"{self.actor} {verb} {name_of(self.obj)} ({_summary(self.obj)})"


def _summary(obj):
    """List the fields of an object that help most in reading a trace."""
    metadata = obj.metadata
    facts = [f"owner #{owner.uid[:4]}" for owner in metadata.ownerReferences]
    facts += ["deleting"] * meta.is_deleting(obj)
    facts += [finalizer.rpartition("/")[2] for finalizer in metadata.finalizers]
    spec = getattr(obj, "spec", None)
    for field in ("replicas", "nodeName", "volumeName", "holderIdentity", "suspend", "priority"):
        if value := getattr(spec, field, None):
            facts.append(f"spec.{field}={value}")
    status = getattr(obj, "status", None)
    for field in ("phase", "replicas", "readyReplicas", "active", "succeeded", "failed"):
        if (value := getattr(status, field, None)) and isinstance(value, int | str):
            facts.append(f"{field}={value}")
    conditions = getattr(status, "conditions", ())
    facts += [
        condition.type
        for condition in conditions
        if condition.type in ("Ready", "Complete", "Failed") and condition.status == "True"
    ]
    return ", ".join(facts)


class History:
    """Decodes the store's changes, except those of events, and passes each ``Write`` to the ``observers``."""

    def __init__(self, world):
        self._world = world
        self._by_store_key = {}
        self._live = defaultdict(dict)
        self._by_uid = defaultdict(list)
        self._by_kind = defaultdict(list)
        self.observers = []

    def record(self, event):
        """Add a change of the store."""
        kv = event.kv
        if kv.key.startswith(b"/registry/events/"):
            return
        old = self._by_store_key.pop(kv.key, None)
        new = from_envelope(kv.value) if kv.value.startswith(MAGIC) else None
        if not old and not new:
            return
        write = Write(old, new, kv.mod_revision, self._world.now, current_call.get())
        if new:
            new.metadata.resourceVersion = str(kv.mod_revision)
            self._live[write.kind][meta.key(new)] = self._by_store_key[kv.key] = new
        else:
            del self._live[write.kind][meta.key(old)]
        self._by_uid[write.obj.metadata.uid].append(write)
        self._by_kind[write.kind].append(write)
        for observe in self.observers:
            observe(write)

    def all(self, kind=None):
        """Return the objects that exist now, of one kind or of all kinds."""
        return list((self._live[kind] if kind else self._by_store_key).values())

    def get(self, kind, name, namespace=""):
        """Return the object that has this name now, or None."""
        return self._live[kind].get(f"{namespace}/{name}" if namespace else name)

    def current(self, uid):
        """Return the object with this UID, or None if it is gone."""
        writes = self._by_uid[uid]
        return writes[-1].new if writes else None

    def writes(self, uid):
        """Return all writes to one object, starting with its creation."""
        return self._by_uid[uid]

    def writes_of_kind(self, kind):
        """Return all writes to the objects of a kind, in order."""
        return self._by_kind[kind]

    def versions(self, uid):
        """Return all versions of one object. A component may be acting on any of them, because its cache lags."""
        return [write.new for write in self._by_uid[uid] if write.new]

    def deletion(self, uid):
        """Return the write that started the deletion of an object, or None."""
        return next((write for write in self._by_uid[uid] if write.starts_deletion), None)

    def owned(self, kind, owner):
        """Return the existing objects of a kind that ``owner`` controls."""
        return [obj for obj in self.all(kind) if meta.is_controlled_by(obj, owner)]

    def selected(self, namespace, labels):
        """Return the existing pods of a namespace that have all of ``labels``."""
        pods = (pod for pod in self.all("Pod") if pod.metadata.namespace == namespace)
        return [pod for pod in pods if has_labels(pod, labels)]


def has_labels(obj, labels):
    """Return whether an object has all of ``labels``."""
    return all(obj.metadata.labels.get(key) == value for key, value in labels.items())
