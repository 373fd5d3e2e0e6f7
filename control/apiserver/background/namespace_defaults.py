"""Ensure that every namespace has the ``default`` ServiceAccount and the root CA ConfigMap.

The loop reads the caches, creates any missing objects, and repeats after the next change.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.kinds import by_message, by_name
from knarr.control.api.security.ca_certificates import covers
from knarr.control.apiserver.admission.admission import NAMESPACES
from knarr.control.apiserver.admission.service_account import CA_KEY, DEFAULT, ROOT_CA
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.store.cache import Change, Cursor
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, ServiceAccount
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.protos.k8s.rbac_v1_pb2 import Role

log = logging.getLogger(__name__)

WATCHED_KINDS = (NAMESPACES, *map(by_name, ("serviceaccounts", "configmaps", "roles")))
"""The kinds whose changes can leave a namespace without a default object."""

CONFIG_MAPS = by_name("configmaps")

RESYNC_S = 300.0
"""The number of seconds without any change after which all namespaces are checked again."""


async def run_namespace_defaults(registry: Registry, read_ca: Callable[[], str]) -> None:
    """Keep the default objects in every namespace until canceled. ``read_ca`` returns the CA's current PEM."""
    feed = registry.feed
    await feed.ready.wait()
    cursors: list[Cursor] = []
    waiting: set[str] = set()
    ca = ""
    while True:
        seen = feed.revision
        if (newest := read_ca()) != ca:
            ca = newest
            cursors = []
        try:
            waiting.update(_namespace_of(change) for cursor in cursors for change in cursor.take())
        except errors.ApiError:  # the caches no longer have all changes
            cursors = []
        if not cursors:
            cursors = [feed.cache(kind).cursor(seen) for kind in WATCHED_KINDS]
            waiting.update(entry.obj.metadata.name for entry in feed.cache(NAMESPACES).items(""))
        for name in sorted(waiting):
            namespace = feed.cache(NAMESPACES).get(key_of(NAMESPACES, "", name))
            if namespace is None or meta.is_deleting(namespace) or await _ensure_defaults(registry, name, ca):
                waiting.remove(name)
            await asyncio.sleep(0)
        if not await feed.reach(seen + 1, RESYNC_S):
            cursors = []


def _namespace_of(change: Change) -> str:
    obj: Any = change.now or change.before
    return str(obj.metadata.namespace or obj.metadata.name)


async def _ensure_defaults(registry: Registry, namespace: str, ca: str) -> bool:
    """Create a namespace's missing default objects. Return False if a write failed and should be retried."""
    is_done = True
    published = registry.feed.cache(CONFIG_MAPS).get(key_of(CONFIG_MAPS, namespace, ROOT_CA))
    if published is not None and covers(published.data.get(CA_KEY, ""), ca):
        ca = published.data[CA_KEY]  # each control plane extends the CA on its own: do not undo another's write
    for desired in _default_objects(namespace, ca):
        kind = by_message(desired)
        name = desired.metadata.name
        current = registry.feed.cache(kind).get(key_of(kind, namespace, name))
        try:
            if current is None:
                await registry.create(desired)
            elif isinstance(desired, ConfigMap) and current.data != desired.data:
                desired.metadata.CopyFrom(current.metadata)
                await registry.update(desired)
        except errors.AlreadyExists, errors.NotFound, errors.Conflict:
            continue  # the caches will show it
        except errors.ApiError as err:
            extra = {"namespace": namespace, "object": name, "cause": err.message}
            log.info("cannot create a namespace's default objects", extra=extra)
            is_done = False
    return is_done


def _default_objects(namespace: str, ca: str) -> Iterator[ServiceAccount | ConfigMap | Role]:
    yield ServiceAccount(metadata=ObjectMeta(name=DEFAULT, namespace=namespace))
    yield ConfigMap(metadata=ObjectMeta(name=ROOT_CA, namespace=namespace), data={CA_KEY: ca})
    if namespace == "kube-system":
        yield from _extension_auth_objects(ca)


def _extension_auth_objects(ca: str) -> Iterator[ConfigMap | Role]:
    """Yield the ConfigMap with authentication settings for extension API servers, and a Role for reading it."""
    name, namespace = "extension-apiserver-authentication", "kube-system"
    headers = {
        "username-headers": "X-Remote-User",
        "uid-headers": "X-Remote-Uid",
        "group-headers": "X-Remote-Group",
        "extra-headers-prefix": "X-Remote-Extra-",
    }
    texts = {f"requestheader-{part}": f'["{header}"]' for part, header in headers.items()}
    texts |= {"client-ca-file": ca, "requestheader-client-ca-file": ca}
    texts["requestheader-allowed-names"] = '["kube-apiserver"]'
    yield ConfigMap(metadata=ObjectMeta(name=name, namespace=namespace), data=texts)
    rule = {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [name], "verbs": ["get", "list", "watch"]}
    yield Role(metadata=ObjectMeta(name=f"{name}-reader", namespace=namespace), rules=[rule])
