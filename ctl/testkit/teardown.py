"""Deletes a test's objects before stopping its programs, so that an operator can still remove its finalizers."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.programs import POLL_S, Programs
from knarr.ctl.testkit.rest import RestClient

LIMIT_S = 30.0


def delete_namespace(api: RestClient, name: str) -> None:
    """Delete a namespace, and also its Ingresses, Services and pods, to free host names and ports quickly."""
    if api.request("GET", f"/api/v1/namespaces/{name}") is None:
        return
    with suppress(CtlError):  # a test's webhook may deny this; the objects are then removed with the cluster
        api.request("DELETE", f"/api/v1/namespaces/{name}")
        api.request("DELETE", f"/apis/networking.k8s.io/v1/namespaces/{name}/ingresses")
        api.request("DELETE", f"/api/v1/namespaces/{name}/services")
        api.request("DELETE", f"/api/v1/namespaces/{name}/pods?gracePeriodSeconds=1")


def tear_down(api: RestClient, name: str, applied: Sequence[Any], programs: Programs, timeout_s: float) -> list[str]:
    """Delete the custom objects among ``applied`` and the namespace ``name``, and then stop the programs.

    Finalizers that remain are removed by force. Returns a message for each one that a running program left in place.
    """
    limit_s = min(timeout_s, LIMIT_S)
    namespace = f"/api/v1/namespaces/{name}"
    # The custom objects go first, because their cleanup may need to read a Secret or create a Job in the namespace.
    custom = [*_custom_paths(api, applied)]
    for path in custom:
        with suppress(CtlError):  # a webhook may deny this
            api.request("DELETE", path)
    is_clean = _wait_until_gone(api, custom, limit_s, programs.any_running)
    delete_namespace(api, name)
    is_clean = is_clean and _wait_until_gone(api, [namespace], limit_s, programs.any_running)
    was_running = programs.any_running()
    for program in programs:
        program.stop()
    if is_clean:
        return []
    removed = [text for path in (*custom, *_paths_with_finalizers(api, name)) for text in _remove_finalizers(api, path)]
    _wait_until_gone(api, [*custom, namespace], LIMIT_S, lambda: True)
    return [f"{text} {limit_s:g}s after the test, so knarr removed it" for text in removed if was_running]


def _wait_until_gone(api: RestClient, paths: Sequence[str], limit_s: float, can_progress: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + limit_s
    while any(api.request("GET", path) for path in paths):
        if time.monotonic() > deadline or not can_progress():
            return False
        time.sleep(POLL_S)
    return True


def _custom_paths(api: RestClient, objects: Sequence[Any]) -> Iterator[str]:
    """Yield the URL path of each object whose kind is defined by a CRD."""
    specs = [
        crd["spec"] for crd in api.request("GET", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions")["items"]
    ]
    plurals = {(spec["group"], spec["names"]["kind"]): spec["names"]["plural"] for spec in specs}
    for obj in objects:
        if plural := plurals.get((obj["apiVersion"].partition("/")[0], obj["kind"])):
            metadata = obj["metadata"]
            scope = f"/namespaces/{metadata['namespace']}" if metadata.get("namespace") else ""
            yield f"/apis/{obj['apiVersion']}{scope}/{plural}/{metadata['name']}"


def _paths_with_finalizers(api: RestClient, namespace: str) -> Iterator[str]:
    """Yield the URL paths of a namespace, and of all objects in it that have finalizers."""

    def read(path: str, field: str) -> Any:
        with suppress(CtlError):  # an aggregated API or a conversion webhook may have stopped with the program
            return (api.request("GET", path) or {}).get(field) or ()
        return ()

    yield f"/api/v1/namespaces/{namespace}"
    roots = [f"/apis/{group['preferredVersion']['groupVersion']}" for group in read("/apis", "groups")]
    for root in ("/api/v1", *roots):
        for resource in read(root, "resources"):
            if resource.get("namespaced") and "list" in resource["verbs"]:
                path = f"{root}/namespaces/{namespace}/{resource['name']}"
                items = [item["metadata"] for item in read(path, "items")]
                yield from (f"{path}/{item['name']}" for item in items if item.get("finalizers"))


def _remove_finalizers(api: RestClient, path: str) -> list[str]:
    """Remove an object's finalizers, and describe those that do not belong to Kubernetes itself."""
    obj = api.request("GET", path)
    finalizers = obj["metadata"].get("finalizers", ()) if obj else ()
    foreign = [name for name in finalizers if "kubernetes.io/" not in name]
    if foreign:
        api.request("PATCH", path, {"metadata": {"finalizers": None}})
    return [f"{obj['kind']} {obj['metadata']['name']} still had the finalizer {name}" for name in foreign]
