"""Finds missing dependencies ("needs"), such as a Secret that a pod refers to but that does not exist.

Only a missing API can stop a deployment, because a hook or an operator may still create anything else. This module is
pure (it does no I/O).
"""

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from knarr.control.api.cluster import default_objects
from knarr.control.api.codec import DecodeError, from_json, to_json
from knarr.control.api.groups import SERVED
from knarr.control.api.groups.newer import newer_type_hint
from knarr.control.api.meta import ApiObject
from knarr.control.api.networking.ingress import LEGACY_CLASS
from knarr.control.api.serialization.documents import Document
from knarr.control.api.storage.claims import CREATED_HOST_PATHS
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.objects.charts import is_auxiliary
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.addons import INSTALL_COMMANDS, describe_migration, is_optional
from knarr.ctl.dev.project.documents import (
    OMITTED,
    SETTINGS,
    SWITCH,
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
"""Placeholder values for ``Key.kind``, used when the missing thing is an API or a host directory."""
CLAIM = "PersistentVolumeClaim"
CREATED = {
    "Namespace": "",
    "IngressClass": "the built-in ingress controller serves it",
    "StorageClass": "its volumes are on the node's disk",
}
"""The kinds that ``ctl dev`` creates automatically when missing, each with a note to show to the user."""
_BUILT_IN = {(kind.api_version, kind.kind) for kind in SERVED}
_CREATES_NOTHING = re.compile(r".*(Monitor|Rule|Route|Gateway|Policy)")
"""Common custom kinds whose operators create no objects for the application."""
_DATABASES = "db|database|postgres|postgresql|pg|mysql|mariadb|mongo|mongodb|redis|rabbitmq"
_DATABASE_PASSWORD = re.compile(rf"(({_DATABASES}|root|admin|user|initdb|default|replication) ?)*pass(wd|word)?")
_SIGNING_KEY = re.compile(r"(jwt|session|cookie|django|flask) ?secret( ?key)?|secret ?key ?base")


class Found(NamedTuple):
    """Describes a dependency that exists. For a Secret or ConfigMap, ``data_keys`` lists its keys."""

    data_keys: frozenset[str] = frozenset()
    is_supplied: bool = False
    """Whether ``ctl dev`` created the object for this project, and may therefore add keys to it."""
    other_versions: tuple[str, ...] = ()
    """If the dependency is an API, the versions that the cluster serves instead of the required version."""


@dataclass(frozen=True)
class Need:
    """A missing dependency (``key``), and the first object in the project that refers to it (``referrer``)."""

    key: Key
    referrer: Key
    foreign_referrer: Key | None = None
    """An object outside the project with the same dependency. If set, ``ctl dev`` does not create the dependency."""


@dataclass(frozen=True)
class DataNeed(Need):
    """A Secret or ConfigMap that is missing, or that exists but lacks some required keys."""

    data_keys: tuple[str, ...] = ()
    is_mounted: bool = False
    uses_all_keys: bool = False
    """Whether a pod reads the whole object, as with ``envFrom``, so that ``data_keys`` may be incomplete."""
    exists: Found | None = None

    @property
    def takes_values(self) -> bool:
        """Whether ``ctl dev`` may prompt for the missing values. It never does so if they are mounted as files."""
        may_write = self.exists is None or self.exists.is_supplied
        return may_write and not self.is_mounted and not self.foreign_referrer


@dataclass(frozen=True)
class PathNeed(Need):
    """A missing dependency that is the host path of a hostPath volume."""

    is_created: bool = False
    """Whether the volume's type lets the kubelet create the path."""


@dataclass(frozen=True)
class VolumeNeed(Need):
    """A storage class that only pairs a claim with the user's own PersistentVolume.

    ``ctl dev`` does not create such a class, because the claim could then get an empty disk instead of that volume.
    """


@dataclass(frozen=True)
class ApiNeed(Need):
    """A kind that the cluster does not serve in the version that the project uses."""

    api_version: str = ""
    enabling_value: str = ""
    """The name of the Helm value that enables the object of this kind, or an empty string."""
    other_versions: tuple[str, ...] = ()
    omitted: tuple[Key, ...] = ()
    """The objects that are left out of the deployment because their kind is missing."""
    is_in_chart: bool = False

    @property
    def is_fatal(self) -> bool:
        """Whether the missing API prevents the whole deployment, instead of one Helm release or optional objects."""
        return not self.omitted and not self.is_in_chart


def may_generate(object_name: str, data_key: str) -> bool:
    """Whether a key is known to be a database password or a signing key, for which a random value works.

    Any other key may be a setting, or a credential that another party issues, such as ``SMTP_PASSWORD``.
    """
    words = " ".join(re.findall("[a-z0-9]+", data_key.lower()))
    is_for_database = re.search(_DATABASES, words) or re.search(rf"\b({_DATABASES})\b", object_name)
    return bool(_SIGNING_KEY.fullmatch(words) or (is_for_database and _DATABASE_PASSWORD.fullmatch(words)))


def referenced_keys(document: Document) -> set[Key]:
    """Return the keys of an object's dependencies, including optional Secrets and ConfigMaps."""
    settings = settings_in(document.get("spec"), key_of(document).namespace)
    return {need.key for need in _references(document, ())} | {key for key, _, _ in settings}


def find_needs(plan: Plan, cluster: Mapping[Key, Found]) -> list[Need]:
    """Return the dependencies that exist neither in the plan nor in ``cluster``, with namespaces first."""
    defined = [*plan.defined_objects, *plan.unknown_objects]
    existing = {**cluster, **_provided_by(defined)}
    needs: dict[Key, Need] = {}
    for document in (*plan.application.documents, *plan.unknown_objects):
        if is_auxiliary(document):
            continue
        for need in _references(document, defined):
            needs[need.key] = _merge(needs.get(need.key, need), need)
    apis = [need for need in needs.values() if isinstance(need, ApiNeed) and need.key not in existing]
    omitted = {key for need in apis for key in need.omitted}
    deployed = [document for document in defined if key_of(document) not in omitted]
    missing = []
    for key, need in needs.items():
        found = existing.get(key)
        if found is None:
            if not _is_created_later(key, plan, deployed):
                missing.append(need)
        elif isinstance(need, ApiNeed) and found.other_versions:
            missing.append(replace(need, other_versions=found.other_versions, omitted=()))
        elif isinstance(need, DataNeed) and not found.data_keys.issuperset(need.data_keys):
            data_keys = tuple(name for name in need.data_keys if name not in found.data_keys)
            missing.append(replace(need, data_keys=data_keys, uses_all_keys=False, exists=found))
    return sorted(missing, key=lambda need: need.key.kind != "Namespace")


def join_omissions(needs: Sequence[Need]) -> list[Need]:
    """Merge the missing optional kinds of each API group into one entry, because one command installs them all."""
    joined: dict[object, Need] = {}
    for need in needs:
        identity = group_of(need.api_version) if isinstance(need, ApiNeed) and need.omitted else need.key
        joined[identity] = _merge(joined[identity], need) if identity in joined else need
    return list(joined.values())


def describe(need: Need) -> str:
    """A message that says what is missing, and how to add it."""
    key = need.key
    if isinstance(need, ApiNeed):
        return _describe_api(need)
    if key.kind == HOST_PATH:
        return (
            f"{need.referrer} uses the path {key.name}, which this host lacks. If it is meant for a "
            f"node, as on minikube, run: {suggest('ctl down && ctl up --node-files')}"
        )
    if isinstance(need, VolumeNeed):
        return (
            f"{need.referrer} waits for a PersistentVolume of the class {key.name}, and none is available. Create one, "
            f"or select its file with -f. To give all claims of that class empty disks, run: {format_remedy(need)}"
        )
    problem = f"{key} is missing, and {need.referrer} needs it."
    if isinstance(need, DataNeed) and need.exists:
        problem = f"{key} has no key {', '.join(need.data_keys)}, and {need.referrer} needs it."
    if need.foreign_referrer:
        problem += f" 'ctl dev' does not add it, because that would also affect {need.foreign_referrer.qualified}."
    elif key.kind in CREATED:
        effect = CREATED[key.kind]
        return f"{problem} 'ctl dev' creates it" + (f", and {effect}." if effect else ".")
    if key.kind == CLAIM:
        return f"{problem} Add a manifest for it, or select the file that has one with -f."
    if isinstance(need, DataNeed) and need.takes_values:
        return f"{problem} Start 'ctl dev' in a terminal to enter its values, or run: {format_remedy(need)}"
    return f"{problem} Run: {format_remedy(need)}"


def format_remedy(need: Need) -> str:
    """The command that creates a missing object, or adds its missing keys."""
    key = need.key
    if key.kind == "StorageClass":
        return suggest(f"echo {shlex.quote(json.dumps(to_json(new_class(key))))} | ctl create -f -")
    kind = ["secret", "generic"] if key.kind == "Secret" else [key.kind.lower()]
    words = ["create", *kind, key.name]
    if isinstance(need, DataNeed) and need.exists:
        section = "stringData" if key.kind == "Secret" else "data"
        words = ["patch", str(key), "-p", json.dumps({section: dict.fromkeys(need.data_keys, "VALUE")})]
    elif isinstance(need, DataNeed):
        words += _source_flags(need)
    # Even "default" is spelled out, because the user's current namespace may be another one.
    return suggest(shlex.join(["ctl", *words, *(["-n", key.namespace] if key.namespace else [])]))


def new_class(key: Key) -> ApiObject:
    """Return a new IngressClass or StorageClass that behaves like knarr's built-in class."""
    obj = default_objects.ingress_class() if key.kind == "IngressClass" else default_objects.storage_class()
    obj.metadata.name = key.name
    obj.metadata.annotations.clear()  # it must not become a second default class
    return obj


def _source_flags(need: DataNeed) -> list[str]:
    if need.is_mounted:
        return [f"--from-file={name}=FILE" for name in need.data_keys] or ["--from-file=FILE"]
    if need.uses_all_keys:
        return ["--from-env-file=FILE"]
    return [f"--from-literal={name}=VALUE" for name in need.data_keys]


def _describe_api(need: ApiNeed) -> str:
    group = group_of(need.api_version)
    if need.omitted:
        names = ", ".join(map(str, need.omitted))
        problem = f"the application runs without {names}, because the cluster"
        if command := INSTALL_COMMANDS.get(group):
            remedy = f"To change that, run this, and start 'ctl dev' again:\n  {suggest(command)}"
            return f"{problem} lacks the CustomResourceDefinitions of {group}. {remedy}"
        remedy = f" To turn it off in the chart, add: --set {need.enabling_value}=false" if need.enabling_value else ""
        return f"{problem} has no {need.key.name}.{remedy}"
    lines = [f"the cluster has no {need.key.name}, which {need.referrer} needs: {_api_remedy(need)}"]
    if not is_custom(need.api_version):
        lines.append(describe_migration(need.referrer.kind))
    if need.enabling_value:
        lines.append(f"To run without it, add: --set {need.enabling_value}=false")
    return "\n".join(filter(None, lines))


def _api_remedy(need: ApiNeed) -> str:
    if advice := newer_type_hint(need.api_version, need.referrer.kind):
        return advice
    versions = list(need.other_versions)
    if not is_custom(need.api_version):
        versions = sorted(version for version, kind in _BUILT_IN if kind == need.referrer.kind)
    elif not versions:
        group = group_of(need.api_version)
        if command := INSTALL_COMMANDS.get(group):
            return f"remove the object, or install its CustomResourceDefinition:\n  {suggest(command)}"
        return (
            f"remove the object, or install the operator for {group}, which the project's README should name. "
            "For a file with its CustomResourceDefinition, run:\n  ctl apply --server-side -f CRD_FILE"
        )
    return f"use apiVersion {' or '.join(versions)}" if versions else "remove the object"


def _merge(first: Need, other: Need) -> Need:
    if isinstance(first, ApiNeed) and isinstance(other, ApiNeed):
        omitted = tuple(dict.fromkeys(first.omitted + other.omitted)) if first.omitted and other.omitted else ()
        return replace(first, omitted=omitted, is_in_chart=first.is_in_chart or other.is_in_chart)
    if isinstance(first, DataNeed) and isinstance(other, DataNeed):
        return replace(
            first,
            data_keys=tuple(dict.fromkeys(first.data_keys + other.data_keys)),
            is_mounted=first.is_mounted or other.is_mounted,
            uses_all_keys=first.uses_all_keys or other.uses_all_keys,
        )
    return first


def _provided_by(documents: Sequence[Document]) -> dict[Key, Found]:
    provided = {}
    for document in documents:
        key = key_of(document)
        data_keys: set[str] = set()
        if key.kind in SETTINGS:
            for section in ("data", "stringData", "binaryData"):
                data_keys.update(document.get(section) or ())
        # The cluster fills the Secret of a service account.
        if document.get("type") == "kubernetes.io/service-account-token":
            data_keys.update(("token", "ca.crt", "namespace"))
        provided[key] = Found(frozenset(data_keys))
        if key.kind == "PersistentVolume":  # a class such as "manual" only pairs it with a claim
            name = value_at(document, "spec", "storageClassName") or ""
            provided[Key("StorageClass", "", name)] = Found()
    return provided


def _is_created_later(key: Key, plan: Plan, deployed: Sequence[Document]) -> bool:
    """Return whether the cluster, an operator, a Job or a hook will probably create the missing object ``key``."""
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
    referrer = key_of(document)
    if referrer.namespace:
        yield Need(Key("Namespace", "", referrer.namespace), referrer)
    annotations = document["metadata"].get("annotations") or {}
    version = document["apiVersion"]
    if (version, referrer.kind) not in _BUILT_IN and not _is_defined(document, defined):
        yield _of_api(document)
    if referrer.kind == "Ingress":
        name = value_at(document, "spec", "ingressClassName") or annotations.get(LEGACY_CLASS)
        if name:
            yield Need(Key("IngressClass", "", name), referrer)
    claim_templates: list[Document] = []
    if referrer.kind == "StatefulSet":
        claim_templates = value_at(document, "spec", "volumeClaimTemplates") or []
    for claim in [document] if referrer.kind == CLAIM else claim_templates:
        yield from _of_claim(claim, referrer)
    if referrer.kind == "PersistentVolume":
        yield from _of_volume(document.get("spec"), referrer)
    template = template_of(document)
    if template and (not is_custom(version) or _is_pod_spec(template["spec"])):
        replaced = [value_at(claim, "metadata", "name") for claim in claim_templates]
        yield from _of_pod(template["spec"], replaced, referrer)


def _is_pod_spec(spec: Document) -> bool:
    """Return whether ``spec``, which comes from a custom resource, can be decoded as the spec of a Pod."""
    try:
        from_json({"apiVersion": "v1", "kind": "Pod", "spec": spec}, unknown=[])
    except DecodeError:
        return False
    return True


def _is_defined(document: Document, defined: Sequence[Document]) -> bool:
    """Return whether the project defines an object's CRD early enough for the object to be deployed."""
    is_omitted = bool(value_at(document, "metadata", "annotations", OMITTED))
    # Manifests are read before charts, so a chart's CRD comes too late for them.
    if is_omitted and not chart_of(document):
        return False
    return defined_by(defined)(document)


def _of_api(document: Document) -> ApiNeed:
    referrer = key_of(document)
    version = document["apiVersion"]
    annotations = document["metadata"].get("annotations") or {}
    is_in_chart = bool(chart_of(document))
    may_omit = OMITTED in annotations if is_in_chart else is_optional(group_of(version), referrer.kind)
    return ApiNeed(
        Key(API, "", f"{referrer.kind} of {version}"),
        referrer,
        api_version=version,
        enabling_value=annotations.get(SWITCH, ""),
        omitted=(referrer,) if may_omit else (),
        is_in_chart=is_in_chart,
    )


def _of_pod(spec: Document, replaced: Sequence[str], referrer: Key) -> Iterator[Need]:
    """Yield a pod spec's dependencies. Skip the volumes in ``replaced``, which volumeClaimTemplates override."""
    account = spec.get("serviceAccountName") or spec.get("serviceAccount")
    if account:
        yield Need(Key("ServiceAccount", referrer.namespace, account), referrer)
    for volume in spec.get("volumes") or ():
        if volume.get("name") not in replaced:
            yield from _of_volume(volume, referrer)
    for key, field, reference in settings_in(spec, referrer.namespace):
        if reference.get("optional") or not key.name:
            continue
        is_mounted = not field.endswith("Ref")
        items = reference.get("items") or [reference]
        data_keys = tuple(item["key"] for item in items if item and item.get("key"))
        yield DataNeed(key, referrer, data_keys=data_keys, is_mounted=is_mounted, uses_all_keys=not data_keys)


def _of_volume(volume: object, referrer: Key) -> Iterator[Need]:
    path = value_at(volume, "hostPath", "path")
    if path:
        kind = value_at(volume, "hostPath", "type") or ""
        yield PathNeed(Key(HOST_PATH, "", path), referrer, is_created=kind in CREATED_HOST_PATHS)
    claim = value_at(volume, "persistentVolumeClaim", "claimName")
    if claim:
        yield Need(Key(CLAIM, referrer.namespace, claim), referrer)
    yield from _of_claim(value_at(volume, "ephemeral", "volumeClaimTemplate"), referrer)


def _of_claim(claim: object, referrer: Key) -> Iterator[Need]:
    name = value_at(claim, "spec", "storageClassName")
    if name and not value_at(claim, "spec", "volumeName"):
        # Kubernetes' tutorial uses the name "manual" for pairing, and a selector matches only existing volumes.
        only_pairs = name == "manual" or value_at(claim, "spec", "selector")
        key = Key("StorageClass", "", name)
        yield VolumeNeed(key, referrer) if only_pairs else Need(key, referrer)
