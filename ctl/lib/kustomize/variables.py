"""Substitutes a kustomization's ``vars`` for ``$(NAME)`` references. This module is pure (it does no I/O)."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize.configuration import selected_type
from knarr.ctl.lib.kustomize.field_specs import FieldSpec, change
from knarr.ctl.lib.kustomize.replacements import NAME, value_at
from knarr.ctl.lib.kustomize.resource import CLUSTER_SCOPE, KustomizeError, Resource, Resources, type_of
from knarr.ctl.lib.kustomize.scalars import as_text, to_json
from knarr.formats.references import Expander, ExpansionError

Scalar = str | int | float | bool


class Variable(NamedTuple):
    """A kustomize variable, with its source object and field. The value is read after all transformers have run."""

    name: str
    source: Resource | None
    path: str


def declare(entry: Mapping[str, Any], resources: Resources) -> Variable:
    """Resolve an entry of ``vars`` to its source object. Raises KustomizeError if several objects match."""
    name = entry.get("name") or ""
    target = entry.get("objref") or {}
    source_type = type_of(target) if target.get("apiVersion") else selected_type(target)
    namespace = target.get("namespace")
    matches = [
        resource
        for resource in resources.named(target.get("name") or "")
        if any(
            (known.type, known.name) == (source_type, target.get("name"))
            and (not namespace or known.namespace in (namespace, CLUSTER_SCOPE))
            for known in resource.ids
        )
    ]
    if len(matches) > 1:
        raise KustomizeError(f"vars: {name} may mean {' or '.join(str(resource.id) for resource in matches)}")
    return Variable(name, matches[0] if matches else None, (entry.get("fieldref") or {}).get("fieldPath") or NAME)


def substitute(resources: Resources, variables: Sequence[Variable], specs: Sequence[FieldSpec]) -> None:
    """Expand ``$(NAME)`` in the fields in ``specs``, leaving unknown names unchanged. Raises KustomizeError."""
    if not variables:
        return
    values: dict[str, Any] = {}
    for variable in variables:
        if variable.name in values:
            raise KustomizeError(f"vars: {variable.name} is declared twice")
        values[variable.name] = _value(variable, resources)
    scalars = {name: value for name, value in values.items() if isinstance(value, Scalar)}
    expander = Expander({name: as_text(value) for name, value in scalars.items()}.get)

    def update(value: object) -> object:
        if isinstance(value, dict):
            return {key: _expand(item, scalars, expander) for key, item in value.items()}
        if isinstance(value, list):
            return [_expand(item, scalars, expander) for item in value]
        return _expand(value, scalars, expander)

    for resource in resources:
        change(resource, specs, update)


def _value(variable: Variable, resources: Resources) -> object:
    if variable.source is None or variable.source not in resources:
        raise KustomizeError(f"vars: no object matches the objref of {variable.name}: check its apiVersion and name")
    value = to_json(value_at(variable.source, re.sub(r"\[(\d+)\]", r".\1", variable.path)))
    if value is None:
        raise KustomizeError(f"vars: {variable.name}: {variable.source.id} has no {variable.path}")
    return value


def _expand(value: object, scalars: Mapping[str, Scalar], expander: Expander) -> object:
    """Expand ``$(NAME)`` and ``$$`` in a string. A string that is only a reference takes the variable's type."""
    if not isinstance(value, str):
        return value
    try:
        text = expander.expand(value)
    except ExpansionError as err:
        raise CtlError(f"vars: {err}") from None
    return scalars.get(value[2:-1], text) if value.startswith("$(") and value.endswith(")") else text
