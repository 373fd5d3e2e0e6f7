"""Derive kinds from a CustomResourceDefinition, one per served version.

Source: Kubernetes' page "Versions in CustomResourceDefinitions"; apimachinery, util/version for their order.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from knarr.control.api.kind import Kind
from knarr.control.api.meta import condition_is
from knarr.control.api.serialization.custom_objects import PACKAGE, message_class, message_name
from knarr.control.api.serialization.encode import encode
from knarr.formats.patterns import PatternError, regex
from knarr.protos.k8s.apiextensions_v1_pb2 import (
    CustomResourceDefinition,
    CustomResourceDefinitionVersion,
    WebhookConversion,
)

STABILITY = {"": 3, "beta": 2, "alpha": 1}
RULES = "x-kubernetes-validations"


@dataclass(frozen=True)
class Custom:
    """The attributes that only custom kinds have.

    Attributes:
        definition: the name of the CustomResourceDefinition.
        storage: the version in which objects are stored.
        conversion: the conversion webhook, or None if versions differ only in their apiVersion.
        versions: the protobuf class for each apiVersion. It is filled in only if there is a conversion webhook.
    """

    definition: str
    list_kind: str
    storage: str
    message: type[Any]
    version: CustomResourceDefinitionVersion
    conversion: WebhookConversion | None = None
    versions: Mapping[str, type[Any]] = field(default_factory=dict)

    @cached_property
    def schema(self) -> dict[str, Any]:
        """The JSON Schema of the kind's objects."""
        schema: dict[str, Any] = encode(self.version.schema.openAPIV3Schema)
        return schema

    @cached_property
    def has_rules(self) -> bool:
        """Whether the schema has validation rules in CEL (``x-kubernetes-validations``)."""
        return has_rules(self.schema)

    @cached_property
    def unenforced(self) -> list[str]:
        """Warnings about schema patterns that cannot be compiled. Earlier knarr releases accepted such patterns."""
        return [
            f"{self.definition}: the pattern '{pattern}' of {path or 'the object'} is not enforced ({cause}): "
            "change it to RE2 syntax, or to a rule in x-kubernetes-validations"
            for path, pattern, cause in _invalid_patterns(self.schema, "")
        ]


def _invalid_patterns(schema: Mapping[str, Any], path: str) -> Iterator[tuple[str, str, PatternError]]:
    try:
        if "pattern" in schema:
            regex(schema["pattern"])
    except PatternError as err:
        yield path.removeprefix("."), schema["pattern"], err
    for step, child in child_schemas(schema):
        name = f".{step[len('properties[') : -1]}" if step.startswith("properties[") else "[*]"
        yield from _invalid_patterns(child, path + name)
    branches = [branch for word in ("allOf", "anyOf", "oneOf") for branch in schema.get(word, ())]
    for branch in (*branches, *([schema["not"]] if "not" in schema else ())):
        yield from _invalid_patterns(branch, path)


def has_rules(schema: Mapping[str, Any]) -> bool:
    """Whether a schema has validation rules at any depth."""
    stack = [schema]
    while stack and RULES not in stack[-1]:
        stack += [child for _, child in child_schemas(stack.pop())]
    return bool(stack)


def child_schemas(schema: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield (path segment, schema) for each direct subschema, such as ``properties[spec]`` or ``items``."""
    yield from ((f"properties[{name}]", child) for name, child in schema.get("properties", {}).items())
    for name in ("items", "additionalProperties"):
        if isinstance(child := schema.get(name), dict):
            yield name, child


def kinds_of(definition: CustomResourceDefinition) -> tuple[Kind, ...]:
    """Return a Kind for each served version of a CRD, preferred version first.

    The result is empty until the CRD is established.
    """
    if not condition_is(definition.status.conditions, "Established"):
        return ()
    served = [version for version in definition.spec.versions if version.served]
    return tuple(kind_of(definition, version) for version in sorted(served, key=lambda v: priority(v.name)))


def kind_of(definition: CustomResourceDefinition, version: CustomResourceDefinitionVersion) -> Kind:
    """Build the Kind for one version of a CRD."""
    spec = definition.spec
    names = definition.status.acceptedNames
    storage = next((candidate.name for candidate in spec.versions if candidate.storage), version.name)
    message = message_class(message_name(spec.group, version.name, names.kind))
    webhook = None
    classes = {}
    if spec.conversion.strategy == "Webhook":
        webhook = spec.conversion.webhook
        classes = {
            f"{spec.group}/{crd_version.name}": message_class(message_name(spec.group, crd_version.name, names.kind))
            for crd_version in spec.versions
        }
    return Kind(
        group=spec.group,
        version=version.name,
        kind=names.kind,
        plural=names.plural,
        singular=names.singular,
        short_names=tuple(names.shortNames),
        namespaced=spec.scope == "Namespaced",
        package=PACKAGE,
        subresources=tuple(name for name in ("status", "scale") if version.subresources.HasField(name)),
        categories=tuple(names.categories),
        storage_path=f"{spec.group}/{names.plural}",
        custom=Custom(definition.metadata.name, names.listKind, storage, message, version, webhook, classes),
    )


def deprecation(kind: Kind) -> str:
    """The warning for clients that use a deprecated version."""
    assert kind.custom is not None
    return kind.custom.version.deprecationWarning or f"{kind.api_version} {kind.kind} is deprecated"


def is_named(definition: CustomResourceDefinition, name: str) -> bool:
    """Return whether ``name`` refers to the kind that a CRD defines.

    The name may be the plural, singular, short name, kind or category, optionally followed by ``.GROUP`` or
    ``.VERSION.GROUP``.
    """
    names = definition.status.acceptedNames
    group = definition.spec.group
    known = {names.plural, names.singular, names.kind.lower(), *names.shortNames, *names.categories}
    first, _, suffix = name.lower().partition(".")
    return first in known and suffix in ("", group, *(f"{item.name}.{group}" for item in definition.spec.versions))


def priority(version: str) -> tuple[int, int, int, str]:
    """Return a key that sorts API versions by Kubernetes' priority, such as v10, v2, v1, v2beta1, v3alpha1."""
    match = re.fullmatch(r"v([1-9][0-9]*)(?:(alpha|beta)([1-9][0-9]*))?", version)
    if match is None:
        return (0, 0, 0, version)
    return (-STABILITY[match[2] or ""], -int(match[1]), -int(match[3] or 0), "")
