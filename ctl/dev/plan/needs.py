"""Lists what a plan's objects refer to, and neither the project nor the cluster has. Pure.

``find_needs`` with an empty cluster lists what to look up, and with the results, what is missing.
Only a missing API can stop a deployment: a hook or an operator may still satisfy another need.
"""

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from knarr.control.api.groups import SERVED
from knarr.control.api.networking.ingress import LEGACY_CLASS
from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import is_auxiliary
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.addons import describe_migration, install_command, is_optional
from knarr.ctl.dev.project.documents import (
    OMITTED,
    SETTINGS,
    UNKNOWN_KIND,
    Key,
    chart_of,
    containers_of,
    defined_by,
    group_of,
    is_custom,
    key_of,
    settings_in,
    template_of,
    value_at,
)

API = "API"
HOST_PATH = "HostPath"
"""These two stand for the kind in the key of a need that is not an object."""
CLAIM = "PersistentVolumeClaim"
CREATED = {
    "Namespace": "",
    "IngressClass": "the built-in ingress controller serves it",
    "StorageClass": "its volumes are on the node's disk",
}
"""The kinds that ``ctl dev`` creates without a question, each with what it tells the user."""
_BUILT_IN = {(kind.api_version, kind.kind) for kind in SERVED}
_CREATES_NOTHING = re.compile(r".*(Monitor|Rule|Route|Gateway|Policy)")
"""Common custom kinds whose operators create no objects for the application."""
_PASSWORD = re.compile(r".*(pass(wd|word)?|pwd|secret.?key(.?base)?|(jwt|session|cookie).?secret)", re.IGNORECASE)


class Found(NamedTuple):
    """Something that exists. ``fields`` are the keys of a Secret or ConfigMap."""

    fields: frozenset[str] = frozenset()
    is_supplied: bool = False
    """Whether ``ctl dev`` has created it for this project, and so may add keys."""
    other_versions: tuple[str, ...] = ()
    """For an API, the apiVersions that the cluster has in place of the needed one."""


@dataclass(frozen=True)
class Need:
    """A missing object, and the first object that refers to it."""

    key: Key
    user: Key
    fields: tuple[str, ...] = ()
    """The missing keys of a Secret or ConfigMap, as far as its users name them."""
    is_mounted: bool = False
    has_open_fields: bool = False
    """Whether a user takes all of its keys, so that no manifest names them."""
    has_other_owner: bool = False
    """Whether it exists without some keys, which ``ctl dev`` must not add."""
    api_version: str = ""
    switch: str = ""
    """For a missing API, these are its version and the chart's value that turns its user off."""
    other_versions: tuple[str, ...] = ()
    omitted: tuple[Key, ...] = ()
    """The objects of a missing API, if the rest is deployed without them."""
    is_in_chart: bool = False

    @property
    def is_fatal(self) -> bool:
        """Whether nothing can be deployed. A chart's need makes only its release fail."""
        return self.key.kind == API and not self.omitted and not self.is_in_chart

    @property
    def takes_values(self) -> bool:
        """Whether the user can type what is missing. That is not so for the content of files."""
        return self.key.kind in SETTINGS and not self.is_mounted and not self.has_other_owner


def is_password(name: str) -> bool:
    """Whether any random text will do for a key, unlike for a token that another party issues."""
    return bool(_PASSWORD.fullmatch(name))


def find_needs(plan: Plan, cluster: Mapping[Key, Found]) -> list[Need]:
    """The needs of the selected objects, namespaces first. ``cluster`` has what is there."""
    if plan.application.is_converted:  # the conversion defines all that it refers to
        return []
    defined = [*plan.defined_objects, *plan.unknown_objects]
    existing = {**cluster, **_provided_by(defined)}
    needs: dict[Key, Need] = {}
    for document in (*plan.application.documents, *plan.unknown_objects):
        if is_auxiliary(document):
            continue
        for need in _references(document, defined):
            needs[need.key] = _merge(needs.get(need.key, need), need)
    omitted = {user for need in needs.values() if need.key not in existing for user in need.omitted}
    deployed = [document for document in defined if key_of(document) not in omitted]
    missing = []
    for key, need in needs.items():
        found = existing.get(key)
        if found is None:
            if not _is_created_later(key, plan, deployed):
                missing.append(need)
            continue
        if found.other_versions:
            missing.append(replace(need, other_versions=found.other_versions, omitted=()))
        fields = tuple(name for name in need.fields if name not in found.fields)
        if fields:
            partial = replace(need, fields=fields, has_open_fields=False)
            missing.append(replace(partial, has_other_owner=not found.is_supplied))
    return sorted(missing, key=lambda need: need.key.kind != "Namespace")


def join_omissions(needs: Sequence[Need]) -> list[Need]:
    """The needs, with one for all omitted objects of an API group, which have the same remedy."""
    joined: dict[object, Need] = {}
    for need in needs:
        identity = group_of(need.api_version) if need.omitted else need.key
        joined[identity] = _merge(joined[identity], need) if identity in joined else need
    return list(joined.values())


def describe(need: Need) -> str:
    """What is missing, and then what solves it."""
    key = need.key
    if key.kind == API:
        return _describe_api(need)
    if key.kind == HOST_PATH:
        return (
            f"{need.user} uses the path {key.name}, which this host lacks. If it is meant for a "
            "node, as on minikube, run: ctl down && ctl up --node-files"
        )
    problem = f"{key} is missing, and {need.user} needs it."
    if key.kind in CREATED:
        effect = CREATED[key.kind]
        return f"{problem} 'ctl dev' creates it" + (f", and {effect}." if effect else ".")
    scope = [] if key.namespace == "default" else ["-n", key.namespace]
    if key.kind == CLAIM:
        return f"{problem} Add a manifest for it, or select the file that has one with -f."
    if key.kind == "ServiceAccount":
        return f"{problem} Run: {shlex.join(['ctl', 'create', 'serviceaccount', key.name, *scope])}"
    if need.has_other_owner:
        return (
            f"{key} has no key {', '.join(need.fields)}, and {need.user} needs it. Add it where "
            f"the {key.kind} is defined, or run: {shlex.join(['ctl', 'edit', str(key), *scope])}"
        )
    verb = ["secret", "generic"] if key.kind == "Secret" else ["configmap"]
    command = shlex.join(["ctl", "create", *verb, key.name, *scope, *_source_flags(need)])
    if need.takes_values:
        return f"{problem} Start 'ctl dev' in a terminal to enter its values, or run: {command}"
    return f"{problem} Run: {command}"


def _source_flags(need: Need) -> list[str]:
    if need.is_mounted:
        return [f"--from-file={name}=FILE" for name in need.fields] or ["--from-file=FILE"]
    if need.has_open_fields:
        return ["--from-env-file=FILE"]
    return [f"--from-literal={name}=VALUE" for name in need.fields]


def _describe_api(need: Need) -> str:
    group = group_of(need.api_version)
    if need.omitted:
        names = ", ".join(map(str, need.omitted))
        return (
            f"the application runs without {names}, because the cluster lacks the "
            f"CustomResourceDefinitions of {group}. To change that, run this, and start 'ctl dev' "
            f"again:\n  {install_command(group)}"
        )
    lines = [f"the cluster has no {need.key.name}, which {need.user} needs: {_api_remedy(need)}"]
    if not is_custom(need.api_version):
        lines.append(describe_migration(need.user.kind))
    if need.switch:
        lines.append(f"To run without it, add: --set {need.switch}=false")
    return "\n".join(filter(None, lines))


def _api_remedy(need: Need) -> str:
    versions = list(need.other_versions)
    if not is_custom(need.api_version):
        versions = sorted(version for version, kind in _BUILT_IN if kind == need.user.kind)
    elif not versions:
        command = install_command(group_of(need.api_version))
        return f"remove the object, or install its CustomResourceDefinition:\n  {command}"
    return f"use apiVersion {' or '.join(versions)}" if versions else "remove the object"


def _merge(first: Need, other: Need) -> Need:
    omitted = tuple(dict.fromkeys(first.omitted + other.omitted))
    return replace(
        first,
        fields=tuple(dict.fromkeys(first.fields + other.fields)),
        omitted=omitted if first.omitted and other.omitted else (),
        is_in_chart=first.is_in_chart or other.is_in_chart,
        is_mounted=first.is_mounted or other.is_mounted,
        has_open_fields=first.has_open_fields or other.has_open_fields,
    )


def _provided_by(documents: Sequence[Document]) -> dict[Key, Found]:
    provided = {}
    for document in documents:
        key = key_of(document)
        fields: set[str] = set()
        if key.kind in SETTINGS:
            for section in ("data", "stringData", "binaryData"):
                fields.update(document.get(section) or ())
        # The cluster fills the Secret of a service account.
        if document.get("type") == "kubernetes.io/service-account-token":
            fields.update(("token", "ca.crt", "namespace"))
        provided[key] = Found(frozenset(fields))
        if key.kind == "PersistentVolume":  # a class such as "manual" only pairs it with a claim
            name = value_at(document, "spec", "storageClassName") or ""
            provided[Key("StorageClass", "", name)] = Found()
    return provided


def _is_created_later(key: Key, plan: Plan, deployed: Sequence[Document]) -> bool:
    """Whether the cluster, an operator, a Job or a hook probably creates an object."""
    if (key.kind, key.name) in (("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")):
        return True
    if not key.namespace:
        return False
    pipeline = plan.application.pipeline
    scripts = [" ".join(hook.command) for hook in pipeline.hooks] if pipeline else []
    for document in deployed:
        kind, _, name = key_of(document)
        template = template_of(document)
        if kind == "StatefulSet" and key.kind == CLAIM:
            if re.fullmatch(rf".+-{re.escape(name)}-\d+", key.name):
                return True
        elif kind == "Job" and template:
            for container in containers_of(template):
                scripts.append(json.dumps([container.get("command"), container.get("args")]))
        elif is_custom(document["apiVersion"]) and not template:
            is_named = f"{key.name}-".startswith(f"{name}-")
            is_mentioned = json.dumps(key.name) in json.dumps(document.get("spec"), default=str)
            if (is_named or is_mentioned) and not _CREATES_NOTHING.fullmatch(kind):
                return True
    return any(key.name in script and key.kind.lower() in script for script in scripts)


def _references(document: Document, defined: Sequence[Document]) -> Iterator[Need]:
    user = key_of(document)
    if user.namespace:
        yield Need(Key("Namespace", "", user.namespace), user)
    annotations = document["metadata"].get("annotations") or {}
    version = document["apiVersion"]
    if (version, user.kind) not in _BUILT_IN and not _is_defined(document, defined):
        yield _of_api(document)
    if user.kind == "Ingress":
        name = value_at(document, "spec", "ingressClassName") or annotations.get(LEGACY_CLASS)
        if name:
            yield Need(Key("IngressClass", "", name), user)
    claim_templates: list[Document] = []
    if user.kind == "StatefulSet":
        claim_templates = value_at(document, "spec", "volumeClaimTemplates") or []
    for claim in [document] if user.kind == CLAIM else claim_templates:
        yield from _of_claim(claim, user)
    if user.kind == "PersistentVolume":
        yield from _of_volume(document.get("spec"), user)
    template = template_of(document)
    if template:
        replaced = [value_at(claim, "metadata", "name") for claim in claim_templates]
        yield from _of_pod(template["spec"], replaced, user)


def _is_defined(document: Document, defined: Sequence[Document]) -> bool:
    """Whether the project has an object's CRD in time. Manifests are read before the charts."""
    is_omitted = bool(value_at(document, "metadata", "annotations", OMITTED))
    if is_omitted and not chart_of(document):
        return False
    return defined_by(defined)(document)


def _of_api(document: Document) -> Need:
    user = key_of(document)
    version = document["apiVersion"]
    annotations = document["metadata"].get("annotations") or {}
    is_in_chart = bool(chart_of(document))
    may_omit = OMITTED in annotations if is_in_chart else is_optional(group_of(version), user.kind)
    return Need(
        Key(API, "", f"{user.kind} of {version}"),
        user,
        api_version=version,
        switch=annotations.get(UNKNOWN_KIND, ""),
        omitted=(user,) if may_omit else (),
        is_in_chart=is_in_chart,
    )


def _of_pod(spec: Document, replaced: Sequence[str], user: Key) -> Iterator[Need]:
    """A StatefulSet's claims take the place of the volumes whose names are ``replaced``."""
    account = spec.get("serviceAccountName") or spec.get("serviceAccount")
    if account:
        yield Need(Key("ServiceAccount", user.namespace, account), user)
    for volume in spec.get("volumes") or ():
        if volume.get("name") not in replaced:
            yield from _of_volume(volume, user)
    for key, field, reference in settings_in(spec, user.namespace):
        if reference.get("optional") or not key.name:
            continue
        is_mounted = not field.endswith("Ref")
        items = reference.get("items") or [reference]
        fields = tuple(item["key"] for item in items if item.get("key"))
        yield Need(key, user, fields, is_mounted, has_open_fields=not fields)


def _of_volume(volume: object, user: Key) -> Iterator[Need]:
    path = value_at(volume, "hostPath", "path")
    if path:
        yield Need(Key(HOST_PATH, "", path), user)
    claim = value_at(volume, "persistentVolumeClaim", "claimName")
    if claim:
        yield Need(Key(CLAIM, user.namespace, claim), user)
    yield from _of_claim(value_at(volume, "ephemeral", "volumeClaimTemplate"), user)


def _of_claim(claim: object, user: Key) -> Iterator[Need]:
    name = value_at(claim, "spec", "storageClassName")
    if name and not value_at(claim, "spec", "volumeName"):
        yield Need(Key("StorageClass", "", name), user)
