"""Checks the cluster for a plan's missing dependencies, and creates ("supplies") them where that is safe.

Two rules protect other projects and their data:

- An object is not created if another owner's object refers to it, because that object would start to use it.
- A supplied object is never replaced or deleted. A database keeps its first password, and once the project is stopped,
  nothing in the cluster shows which Secret its data needs.
"""

import re
import secrets
from base64 import b64encode
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Any

from knarr.control.api.codec import to_json
from knarr.control.api.kinds import UnknownKind, by_name, message_type
from knarr.control.api.meta import is_deleting
from knarr.control.client import errors
from knarr.ctl.client.advice import suggest
from knarr.ctl.dev.plan.needs import (
    CLAIM,
    CREATED,
    HOST_PATH,
    ApiNeed,
    DataNeed,
    Found,
    Need,
    VolumeNeed,
    describe,
    find_needs,
    format_remedy,
    join_omissions,
    new_class,
    referenced_keys,
)
from knarr.ctl.dev.plan.pairing import describe_released, with_pairings
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.plan.steps import is_path_missing
from knarr.ctl.dev.project.custom_kinds import served_versions
from knarr.ctl.dev.project.documents import OMITTED, SETTINGS, Key, chart_of, group_of, is_custom, key_of, value_at
from knarr.ctl.dev.project.questions import Question, format_problems
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import RECREATED_KINDS, RESOURCE_POLICY, key_of_object
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.markers import SUPPLIED
from knarr.ctl.projects.progress import report_progress
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume

Values = Mapping[str, Mapping[str, str]]
"""The Secret and ConfigMap values that the user entered, keyed by object and then by data key."""
_REFERRING_KINDS = ("Deployment", "StatefulSet", "DaemonSet", "CronJob", *RECREATED_KINDS, "Ingress", CLAIM)
_MISSING_KEY = re.compile(r'The secret "([\w.-]+)" does not contain the key "([\w.-]+)"')
"""Matches the error that Bitnami charts raise when an existing Secret lacks a key."""


async def check_needs(objects: Objects, has_node_files: bool, plan: Plan) -> list[Need]:
    """Return the plan's dependencies that are missing from the cluster. Raises ApiError."""
    # find_needs does no I/O, so it runs twice. For an empty cluster, it returns everything that must be looked up.
    # With the results of those lookups, it returns what is really missing.
    candidates = find_needs(plan, {})
    if any(isinstance(need, ApiNeed) for need in candidates):  # a CRD may be newer than the last check
        await objects.client.learn()
    cluster = _find_apis(plan, candidates)
    for need in candidates:
        if not isinstance(need, ApiNeed) and (found := await _look_up(objects, has_node_files, need)):
            cluster[need.key] = found
    defined = {key_of(document) for document in plan.defined_objects}
    needs = find_needs(plan, cluster)
    if any(need.key.kind == "StorageClass" for need in needs):
        volumes = await objects.client.list(PersistentVolume)
        needs = list(with_pairings(needs, volumes.items, plan.defined_objects))
    return [replace(need, foreign_referrer=await _find_foreign_referrer(objects, need.key, defined)) for need in needs]


async def report_released_volumes(objects: Objects, plan: Plan) -> None:
    """Warn about the volumes that hold the project's data, but that its claims cannot bind to. Raises ApiError."""
    documents = [item for item in plan.defined_objects if item["kind"] in (CLAIM, "StatefulSet")]
    if documents:
        with suppress(errors.Forbidden):  # the user may have access to only one namespace
            volumes = await objects.client.list(PersistentVolume)
            for text in describe_released(volumes.items, documents):
                _warn_once(text)


def report_apis(plan: Plan) -> None:
    """Warn about APIs that the plan needs and the cluster lacks. Raises CtlError if nothing can be deployed.

    Call this inside a ``KindDiscovery`` context.
    """
    cluster = _find_apis(plan, find_needs(plan, {}))
    needs = [need for need in find_needs(plan, cluster) if isinstance(need, ApiNeed)]
    pipeline = plan.application.pipeline
    # Such a hook may install the CRD, and it has not run yet while the first questions are asked.
    may_be_installed = pipeline and pipeline.hooks_of("before render")
    fatal = [Question(describe(need), "") for need in needs if need.is_fatal]
    if fatal and not may_be_installed:
        fail(format_problems(fatal, "the project needs more to run:"))
    for need in join_omissions([need for need in needs if not need.is_fatal]):
        _warn_once(describe(need))


@cache
def _warn_once(text: str) -> None:
    """Print a warning at most once per process, even if the cache of ``warn`` is cleared."""
    report_progress(f"Warning: {text}")


async def add_missing_password(objects: Objects, namespace: str, error: CtlError) -> bool:
    """Handle a chart's error about a missing Secret key by generating a password. Return whether to retry.

    Only Secrets created from the user's answers are changed. Raises CtlError if the user must add the key, and
    ApiError.
    """
    match = _MISSING_KEY.search(str(error))
    if not match:
        return False
    key = Key("Secret", namespace, match[1])
    name = match[2]
    live = await objects.find_by_key(by_name(key.kind).message, key)
    if live is None or name in live.data:
        return False
    found = _to_found(objects, live)
    # The chart would generate this password itself if it had not been given an existing Secret.
    is_generated = name.lower().endswith("password") and not name.lower().startswith(("smtp", "ldap"))
    if not found.is_supplied or not is_generated or await _find_foreign_referrer(objects, key):
        command = format_remedy(DataNeed(key, key, data_keys=(name,), exists=found))
        fail(f"{key} has no key {name}, and the chart reads it. To add it, run:\n  {command}")
    live.data[name] = generate_password().encode()
    await objects.client.update(live)
    report_progress(f"{key} completed with a generated {name}, because the chart reads it")
    return True


def generate_password() -> str:
    """Return a random password that needs no quoting in a URL or a shell."""
    return secrets.token_hex(16)


def can_supply(need: Need, values: Values) -> bool:
    """Return whether a missing dependency can be created without asking the user for more input."""
    if not isinstance(need, DataNeed):
        return need.key.kind in CREATED and not need.foreign_referrer and not isinstance(need, VolumeNeed)
    known = values.get(need.key.qualified, {})
    return need.takes_values and bool(known) and known.keys() >= set(need.data_keys)


async def supply(objects: Objects, plan: Plan, values: Values) -> None:
    """Create the missing dependencies that need no more input, and warn about unused answers. Raises ApiError."""
    # Host paths are never supplied, so it does not matter where the node's files are.
    for need in await check_needs(objects, True, plan):
        key = need.key
        if not can_supply(need, values):
            continue
        with suppress(errors.AlreadyExists):  # another project was faster
            if key.kind == "Namespace":
                await objects.ensure_namespace(key.name)
            elif key.kind in SETTINGS:
                await _supply_values(objects, key, values[key.qualified])
            else:
                obj = new_class(key)
                obj.metadata.annotations[SUPPLIED] = "true"
                await objects.client.create(obj)
                report_progress(f"{key} created: {CREATED[key.kind]}")
    for need in find_needs(plan, {}):
        if need.key.qualified in values:
            await _warn_about_unused(objects, need.key, values[need.key.qualified])


def _find_apis(plan: Plan, needs: Sequence[Need]) -> dict[Key, Found]:
    """Return the required APIs that the cluster serves, in any version.

    A manifest that was loaded while its CRD was missing stays omitted until the project is reloaded.
    """
    omitted = set()
    for document in plan.unknown_objects:
        if value_at(document, "metadata", "annotations", OMITTED) and not chart_of(document):
            omitted.add(key_of(document))
    found = {}
    for need in needs:
        if not isinstance(need, ApiNeed) or need.referrer in omitted:
            continue
        try:
            message_type(need.api_version, need.referrer.kind)
            found[need.key] = Found()
        except UnknownKind:
            versions = served_versions(group_of(need.api_version), need.referrer.kind)
            if versions:
                found[need.key] = Found(other_versions=tuple(versions))
    return found


async def _look_up(objects: Objects, has_node_files: bool, need: Need) -> Found | None:
    key = need.key
    if key.kind == HOST_PATH:
        return Found() if has_node_files or not is_path_missing(need) else None
    live = await objects.find_by_key(by_name(key.kind).message, key)
    if live is None:
        return None
    return _to_found(objects, live) if key.kind in SETTINGS else Found()


def _to_found(objects: Objects, live: Any) -> Found:
    data_keys = frozenset([*live.data, *getattr(live, "binaryData", ())])
    return Found(data_keys, is_supplied=objects.owns(live) and SUPPLIED in live.metadata.annotations)


async def _find_foreign_referrer(objects: Objects, key: Key, defined: Collection[Key] = ()) -> Key | None:
    """Return the key of an object outside the project that refers to ``key``, or None."""
    if key.kind not in (*SETTINGS, "IngressClass", "StorageClass"):
        return None
    for kind in _REFERRING_KINDS:
        page = await objects.client.list(by_name(kind).message, key.namespace or None)
        for obj in page.items:
            # If a built-in workload has created the object, that workload is checked instead.
            is_generated = any(not is_custom(owner.apiVersion) for owner in obj.metadata.ownerReferences)
            is_own = objects.owns(obj) or key_of_object(obj) in defined
            if not (is_own or is_generated or is_deleting(obj)) and key in referenced_keys(to_json(obj)):
                return key_of_object(obj)
    return None


async def _warn_about_unused(objects: Objects, key: Key, values: Mapping[str, str]) -> None:
    """Warn if the user's answers differ from an existing object, which is kept because data may depend on it."""
    live = await objects.find_by_key(by_name(key.kind).message, key)
    unused = [name for name, text in values.items() if live and live.data.get(name) not in (text, text.encode())]
    if unused:
        _warn_once(
            f"{key} already exists, so your answers for {', '.join(unused)} are not used. "
            f"To change its values, run: {suggest('ctl edit')} {key.qualified}"
        )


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
