"""The fields that each transformer changes: kustomize's defaults, and those that ``configurations`` add.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from knarr.ctl.lib.kustomize import field_specs
from knarr.ctl.lib.kustomize.field_specs import FieldSpec
from knarr.ctl.lib.kustomize.resource import KustomizeError, Type

DEFAULTS: Mapping[str, Sequence[FieldSpec]] = {
    "namePrefix": field_specs.NAMES,
    "nameSuffix": field_specs.NAMES,
    "namespace": field_specs.NAMESPACES,
    "commonLabels": (
        *field_specs.OWN_LABELS,
        *field_specs.SELECTORS,
        *field_specs.TEMPLATE_LABELS,
        *field_specs.CLAIM_LABELS,
    ),
    "labels": (),
    "templateLabels": field_specs.TEMPLATE_LABELS,
    "volumeClaimTemplateLabels": field_specs.CLAIM_LABELS,
    "commonAnnotations": field_specs.ANNOTATIONS,
    "varReference": field_specs.VARIABLES,
    "images": field_specs.IMAGES,
    "replicas": field_specs.REPLICAS,
}
"""The default field specs of each transformer, keyed by their section name in a ``configurations`` file."""


@dataclass
class Configuration:
    """The field specs of each transformer, and the fields that refer to each type of object by name."""

    fields: dict[str, Sequence[FieldSpec]] = field(default_factory=lambda: dict(DEFAULTS))
    references: dict[Type, Sequence[FieldSpec]] = field(default_factory=lambda: dict(field_specs.REFERENCES))

    def add_file(self, document: Mapping[str, Any]) -> None:
        """Add the field specs from a ``configurations`` file."""
        for key in DEFAULTS:
            self.fields[key] = _most_specific(self.fields[key], parse_specs(document.get(key)))
        for entry in document.get("nameReference") or ():
            self._add_references(selected_type(entry), parse_specs(entry.get("fieldSpecs")))

    def inherit(self, base: Configuration) -> None:
        """Add the configuration of a base, which also applies to the kustomizations that use it."""
        for key, specs in base.fields.items():
            self.fields[key] = _most_specific(self.fields[key], specs)
        for target, specs in base.references.items():
            self._add_references(target, specs)

    def _add_references(self, target: Type, specs: Sequence[FieldSpec]) -> None:
        if specs != self.references.get(target):
            self.references[target] = merge(self.references.get(target, ()), specs)


def selected_type(entry: Mapping[str, Any]) -> Type:
    """The type that the ``group``, ``version`` and ``kind`` of an entry select."""
    return Type(*(entry.get(name) or "" for name in Type._fields))


def parse_specs(entries: Iterable[Mapping[str, Any]] | None) -> list[FieldSpec]:
    """Parse a list of field specs. Raises KustomizeError if a spec has no path."""
    specs = [
        FieldSpec(entry.get("path", ""), selected_type(entry), bool(entry.get("create"))) for entry in entries or ()
    ]
    if not all(spec.path for spec in specs):
        raise KustomizeError("a field spec needs a path, such as spec/template/metadata/labels")
    return specs


def _most_specific(specs: Sequence[FieldSpec], more: Sequence[FieldSpec]) -> Sequence[FieldSpec]:
    """Merge field specs. As in kustomize, a kind-specific spec replaces a generic spec with the same path."""
    if not more or more == specs:
        return specs
    return merge((), sorted((*specs, *more), key=lambda spec: spec.type.count("")))


def merge(specs: Sequence[FieldSpec], more: Sequence[FieldSpec]) -> Sequence[FieldSpec]:
    """Append ``more`` to ``specs``, skipping any spec that matches an existing spec's type and path.

    Raises KustomizeError if two such specs disagree on ``create``.
    """
    merged = list(specs)
    for new in more:
        if new in merged:
            continue
        same = next((old for old in merged if old.path == new.path and old.type.fits(new.type)), None)
        if same is None:
            merged.append(new)
        elif same.create != new.create:
            raise KustomizeError(f"conflicting field specs for {new.path}: set create to {str(same.create).lower()}")
    return merged
