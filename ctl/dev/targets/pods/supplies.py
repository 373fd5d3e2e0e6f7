"""Checks the needs of a plan (``plan/needs.py``) against the cluster, and creates what it can.

It only creates objects and adds keys, so it replaces nothing. A namespace or a class serves all
projects, so it gets no label, and is never deleted. A Secret or ConfigMap belongs to the project,
and is kept as long as its claims are, because a database knows only its first password.
"""

import json
import os
import re
import secrets
import shlex
from base64 import b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from knarr.control.api.cluster import default_objects
from knarr.control.api.kinds import UnknownKind, by_name, message_type
from knarr.control.client import errors
from knarr.ctl.dev.plan.needs import (
    API,
    CREATED,
    HOST_PATH,
    Found,
    Need,
    describe,
    find_needs,
    is_password,
    join_omissions,
)
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.custom_kinds import served_versions
from knarr.ctl.dev.project.documents import OMITTED, SETTINGS, SUPPLIED, Key, chart_of, group_of, key_of, value_at
from knarr.ctl.dev.project.questions import Question, format_problems
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import RESOURCE_POLICY
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress

Values = Mapping[str, Mapping[str, str]]
"""The user's answers, by a name such as secret/db and then by key."""
_MISSING_KEY = re.compile(r'The secret "([\w.-]+)" does not contain the key "([\w.-]+)"')
"""The error of Bitnami's library chart. Only rendering shows which keys ``lookup`` reads."""


async def check_needs(objects: Objects, has_node_files: bool, plan: Plan) -> list[Need]:
    """What the plan lacks in the cluster. Raises ApiError."""
    needs = find_needs(plan, {})
    if any(need.key.kind == API for need in needs):  # a CRD may be newer than the last check
        await objects.client.learn()
    cluster = _find_apis(plan, needs)
    for need in needs:
        if need.key.kind == API:
            continue
        found = await _look_up(objects, has_node_files, need)
        if found is not None:
            cluster[need.key] = found
    return find_needs(plan, cluster)


def report_apis(plan: Plan) -> None:
    """Name the APIs that the cluster lacks, each once. Raises CtlError if nothing can be deployed.

    It must be called within ``KindDiscovery``.
    """
    cluster = _find_apis(plan, find_needs(plan, {}))
    needs = [need for need in find_needs(plan, cluster) if need.key.kind == API]
    pipeline = plan.application.pipeline
    may_be_installed = pipeline and pipeline.hooks_of("before render")
    fatal = [Question(describe(need), "") for need in needs if need.is_fatal]
    if fatal and not may_be_installed:
        fail(format_problems(fatal, "the project needs more to run:"))
    for need in join_omissions(needs):
        if not need.is_fatal:
            _warn_once(describe(need))


@cache
def _warn_once(text: str) -> None:
    """Unlike ``warn``, it is not reset by the trial loads between the questions."""
    report_progress(f"Warning: {text}")


async def add_missing_password(objects: Objects, namespace: str, error: CtlError) -> bool:
    """Generate the password that a chart has not found in a supplied Secret. Raises ApiError.

    Returns whether to render the chart again. Raises CtlError if only the user can add the key.
    """
    match = _MISSING_KEY.search(str(error))
    if not match:
        return False
    key = Key("Secret", namespace, match[1])
    name = match[2]
    live = await objects.find_by_key(by_name(key.kind).message, key)
    if live is None or name in live.data:
        return False
    if not _to_found(objects, live).is_supplied or not is_password(name):
        patch = json.dumps({"stringData": {name: "VALUE"}})
        command = shlex.join(["ctl", "patch", str(key), "-n", namespace, "-p", patch])
        fail(f"{key} has no key {name}, and the chart reads it. To add it, run:\n  {command}")
    live.data[name] = generate_password().encode()
    await objects.client.update(live)
    report_progress(f"{key} completed with a generated {name}, because the chart reads it")
    return True


def generate_password() -> str:
    """A random text that needs no quoting in a URL or a shell."""
    return secrets.token_hex(16)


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


def _find_apis(plan: Plan, needs: Sequence[Need]) -> dict[Key, Found]:
    """Those of the needed APIs that the cluster has, in any version.

    A manifest that was read without its CRD stays omitted until the next plan.
    """
    omitted = set()
    for document in plan.unknown_objects:
        if value_at(document, "metadata", "annotations", OMITTED) and not chart_of(document):
            omitted.add(key_of(document))
    found = {}
    for need in needs:
        if need.key.kind != API or need.user in omitted:
            continue
        try:
            message_type(need.api_version, need.user.kind)
            found[need.key] = Found()
        except UnknownKind:
            versions = served_versions(group_of(need.api_version), need.user.kind)
            if versions:
                found[need.key] = Found(other_versions=tuple(versions))
    return found


async def _look_up(objects: Objects, has_node_files: bool, need: Need) -> Found | None:
    key = need.key
    if key.kind == HOST_PATH:
        return Found() if has_node_files or os.path.lexists(key.name) else None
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
