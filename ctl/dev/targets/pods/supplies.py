"""Checks the needs of a plan (``plan/needs.py``) against the cluster, and creates what it can.

It only creates objects and adds keys, so it replaces nothing. A namespace or a class serves all
projects, so it gets no label, and is never deleted. A Secret or ConfigMap belongs to the project,
and is kept as long as its claims are, because a database knows only its first password.
"""

import os
from base64 import b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from knarr.control.api.cluster import default_objects
from knarr.control.api.kinds import UnknownKind, by_kind, by_name
from knarr.control.client import errors
from knarr.ctl.dev.plan.needs import API, CREATED, HOST_PATH, Found, Need, find_needs
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.documents import SETTINGS, SUPPLIED, Key
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import RESOURCE_POLICY
from knarr.ctl.projects.progress import report_progress

Values = Mapping[str, Mapping[str, str]]
"""The user's answers, by a name such as secret/db and then by key."""


async def check_needs(objects: Objects, has_node_files: bool, plan: Plan) -> list[Need]:
    """What the plan lacks in the cluster. Raises ApiError."""
    if plan.unknown_objects:  # their definitions may have been installed since the last check
        await objects.client.learn()
    cluster = {}
    for need in find_needs(plan, {}):
        found = await _look_up(objects, has_node_files, need)
        if found is not None:
            cluster[need.key] = found
    return find_needs(plan, cluster)


def can_supply(need: Need, values: Values) -> bool:
    """Whether a need requires nothing more of the user. Pure."""
    if not need.takes_values:
        return need.key.kind in CREATED
    known = values.get(str(need.key), {})
    return bool(known) and known.keys() >= set(need.fields)


async def supply(objects: Objects, needs: Sequence[Need], values: Values) -> None:
    """Create what ``can_supply`` allows. Raises ApiError."""
    for need in needs:
        key = need.key
        if not can_supply(need, values):
            continue
        with suppress(errors.AlreadyExists):  # another project was faster
            if key.kind == "Namespace":
                await objects.ensure_namespace(key.name)
            elif key.kind in SETTINGS:
                await _supply_values(objects, key, values[str(key)])
            else:
                await _create_class(objects, key)


async def _look_up(objects: Objects, has_node_files: bool, need: Need) -> Found | None:
    key = need.key
    if key.kind == HOST_PATH:
        return Found() if has_node_files or os.path.lexists(key.name) else None
    if key.kind == API:
        with suppress(UnknownKind):
            by_kind(need.api_version, need.user.kind)
            return Found()
        return None
    live = await objects.find_by_key(by_name(key.kind).message, key)
    if live is None:
        return None
    return _to_found(objects, live) if key.kind in SETTINGS else Found()


def _to_found(objects: Objects, live: Any) -> Found:
    fields = frozenset([*live.data, *getattr(live, "binaryData", ())])
    return Found(fields, is_supplied=objects.owns(live) and SUPPLIED in live.metadata.annotations)


async def _create_class(objects: Objects, key: Key) -> None:
    is_ingress = key.kind == "IngressClass"
    obj = default_objects.ingress_class() if is_ingress else default_objects.storage_class()
    obj.metadata.name = key.name
    obj.metadata.annotations.clear()  # it must not become a second default class
    await objects.client.create(obj)
    report_progress(f"{key} created: {CREATED[key.kind]}")


async def _supply_values(objects: Objects, key: Key, values: Mapping[str, str]) -> None:
    data = dict(values)
    if key.kind == "Secret":
        data = {name: b64encode(text.encode()).decode() for name, text in values.items()}
    annotations = {SUPPLIED: "true", RESOURCE_POLICY: "keep"}
    metadata = {"name": key.name, "namespace": key.namespace, "annotations": annotations}
    document = {"apiVersion": "v1", "kind": key.kind, "metadata": metadata, "data": data}
    obj = objects.to_manifest(document, None).obj
    live = await objects.find(document)
    if live is None:
        await objects.client.create(obj)
        report_progress(f"{key} created from your answers")
    elif _to_found(objects, live).is_supplied:
        for name in obj.data.keys() - live.data.keys():
            live.data[name] = obj.data[name]
        await objects.client.update(live)
        report_progress(f"{key} completed with your answers")
