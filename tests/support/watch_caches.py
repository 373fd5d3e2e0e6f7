"""The API server's watch caches without a store, for the functions that decide from them who may do what."""

from typing import Any

import yaml

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_message, by_name
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import Stored, key_of

NODE = User("system:node:n1", ("system:nodes",))


def make(plural: str, key: str, body: str = "", **metadata: Any) -> Any:
    """An object. ``key`` is ``[namespace/]name``, and ``body`` its other fields in YAML's flow style."""
    namespace, _, name = key.rpartition("/")
    document = yaml.load(f"{{{body}}}", yaml.CSafeLoader)
    document["metadata"] = {"name": name, "namespace": namespace, "uid": f"uid-{name}", **metadata}
    return from_json(document, by_name(plural).message)


def feed_of(*objects: Any) -> Feed:
    feed = Feed(None)
    put(feed, *objects)
    return feed


def put(feed: Feed, *objects: Any) -> None:
    """Create or replace objects."""
    for obj in objects:
        cache = feed.cache(by_message(obj))
        cache.put(Stored(_key(obj), obj, cache.revision + 1))
        cache.advance(cache.revision + 1)


def remove(feed: Feed, obj: Any) -> None:
    cache = feed.cache(by_message(obj))
    cache.remove(_key(obj), cache.revision + 1)
    cache.advance(cache.revision + 1)


def granting(user: str, *rules: str) -> list[Any]:
    """A ClusterRole and its binding to a user. Each rule is ``verb group resource [name]``; the core group is ``-``."""
    role = make("clusterroles", f"of-{user}")
    for verb, group, resource, *names in map(str.split, rules):
        role.rules.add(verbs=[verb], apiGroups=[group.strip("-")], resources=[resource], resourceNames=names)
    body = f"roleRef: {{kind: ClusterRole, name: 'of-{user}'}}, subjects: [{{kind: User, name: '{user}'}}]"
    return [role, make("clusterrolebindings", f"of-{user}", body)]


def _key(obj: Any) -> str:
    return key_of(by_message(obj), obj.metadata.namespace, obj.metadata.name)
