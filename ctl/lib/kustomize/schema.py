"""Validates the field names and types in a kustomization."""

import difflib
from typing import Any, NamedTuple

from knarr.control.api.codec import typed_in, yaml_documents
from knarr.control.api.serialization.scalars import describe
from knarr.ctl.lib.console.text_files import warn_about
from knarr.ctl.lib.kustomize.configuration import DEFAULTS
from knarr.ctl.lib.kustomize.resource import KustomizeError

ANY_KEY = "*"
"""The schema key that matches any field name."""
_PAIRS = {ANY_KEY: str}
_TYPE = {"group": str, "version": str, "kind": str}
_ID = {**_TYPE, "name": str, "namespace": str}
_SELECTOR = {**_ID, "labelSelector": str, "annotationSelector": str}
_PATCH = {
    "path": str,
    "patch": str,
    "target": _SELECTOR,
    "options": {"allowNameChange": bool, "allowKindChange": bool},
}
_OPTIONS = {"labels": _PAIRS, "annotations": _PAIRS, "disableNameSuffixHash": bool, "immutable": bool}
_GENERATOR = {
    **dict.fromkeys(("name", "namespace", "behavior", "env"), str),
    **{name: [str] for name in ("literals", "files", "envs")},
    "options": _OPTIONS,
}
_IMAGE = dict.fromkeys(("name", "newName", "newTag", "digest", "tagSuffix"), str)
_FIELD = {"delimiter": str, "index": int, "create": bool}
_SPECS = [{**_TYPE, "path": str, "create": bool}]
_REPLICAS = {"name": str, "count": int}
_METADATA = {"name": str, "namespace": str, "labels": _PAIRS, "annotations": _PAIRS}
_PLUGIN = {"apiVersion": str, "kind": str, "metadata": _METADATA}

REPLACEMENT = {
    "source": {**_ID, "fieldPath": str, "options": _FIELD},
    "sourceValue": str,
    "targets": [{"select": _SELECTOR, "reject": [_SELECTOR], "fieldPaths": [str], "options": _FIELD}],
}
EXTERNAL_FIELDS = (
    *("helmCharts", "helmChartInflationGenerator"),
    *("crds", "openapi", "validators", "buildMetadata"),
)
"""The kustomization fields that require the external kustomize program."""
FIELDS: dict[str, Any] = {
    **dict.fromkeys(("apiVersion", "kind", "namespace", "namePrefix", "nameSuffix"), str),
    "metadata": _METADATA,
    **{name: [str] for name in ("resources", "bases", "components", "patchesStrategicMerge")},
    **{name: [str] for name in ("configurations", "generators", "transformers")},
    **dict.fromkeys(("commonLabels", "commonAnnotations"), _PAIRS),
    "labels": [
        {
            "pairs": _PAIRS,
            **dict.fromkeys(("includeSelectors", "includeTemplates", "includeVolumeClaimTemplates"), bool),
            "fields": _SPECS,
        }
    ],
    **{name: [_PATCH] for name in ("patches", "patchesJson6902")},
    **{name: [_IMAGE] for name in ("images", "imageTags")},
    "replicas": [_REPLICAS],
    "configMapGenerator": [_GENERATOR],
    "secretGenerator": [{**_GENERATOR, "type": str}],
    "generatorOptions": _OPTIONS,
    "replacements": [{"path": str, **REPLACEMENT}],
    "vars": [{"name": str, "objref": {**_ID, "apiVersion": str}, "fieldref": {"fieldPath": str}}],
    "sortOptions": {"order": str, "legacySortOptions": {"orderFirst": [str], "orderLast": [str]}},
    **dict.fromkeys((*EXTERNAL_FIELDS, "helmGlobals"), object),
}
CONFIGURATION = {**dict.fromkeys(DEFAULTS, _SPECS), "nameReference": [{**_TYPE, "fieldSpecs": _SPECS}]}
GENERATORS = {
    "ConfigMapGenerator": {**_PLUGIN, **_GENERATOR},
    "SecretGenerator": {**_PLUGIN, **_GENERATOR, "type": str},
}
TRANSFORMERS = {
    kind: {**_PLUGIN, **fields}
    for kind, fields in dict[str, dict[str, Any]](
        AnnotationsTransformer={"annotations": _PAIRS, "fieldSpecs": _SPECS},
        HashTransformer={},
        ImageTagTransformer={"imageTag": _IMAGE, "fieldSpecs": _SPECS},
        LabelTransformer={"labels": _PAIRS, "fieldSpecs": _SPECS},
        NamespaceTransformer={"unsetOnly": bool, "setRoleBindingSubjects": str, "fieldSpecs": _SPECS},
        PatchJson6902Transformer={"target": _SELECTOR, "path": str, "jsonOp": str},
        PatchStrategicMergeTransformer={"paths": [str], "patches": str},
        PatchTransformer=_PATCH,
        PrefixSuffixTransformer={"prefix": str, "suffix": str, "fieldSpecs": _SPECS},
        PrefixTransformer={"prefix": str, "fieldSpecs": _SPECS},
        ReplacementTransformer={"replacements": FIELDS["replacements"]},
        ReplicaCountTransformer={"replica": _REPLICAS, "fieldSpecs": _SPECS},
        SuffixTransformer={"suffix": str, "fieldSpecs": _SPECS},
    ).items()
}


def parse(name: str, text: str, shape: object = FIELDS, may_be_list: bool = False) -> Any:
    """Parse the kustomization (or another ``shape``) in the file ``name``. Raises KustomizeError with all errors."""
    try:
        documents = yaml_documents(text, warn=warn_about(name))
    except ValueError as err:
        raise KustomizeError(f"{name}: {err}") from err
    if shape is CONFIGURATION:  # a scaffold has only comments, and kustomize reads only the first document
        documents = documents[:1] or [{}]
    elif len(documents) != 1 or documents[0] == {}:
        raise KustomizeError(f"{name} is empty" if len(documents) < 2 else f"{name} has more than one document")
    return check(name, documents[0], [shape] if may_be_list and isinstance(documents[0], list) else shape, text)


class _FieldError(NamedTuple):
    path: str
    message: str
    is_unknown: bool = False
    needs_quotes: bool = False


def check(name: str, document: object, shape: object, text: str = "", unknown: list[str] | None = None) -> Any:
    """Validate a document against the schema ``shape``, and return it with normalized key case and no null fields.

    Raises KustomizeError with all errors. If a list is passed as ``unknown``, unknown fields are appended to it instead
    of being errors.
    """
    errors: list[_FieldError] = []
    checked = _check(document, shape, "", errors)
    if unknown is not None:
        unknown += [error.path for error in errors if error.is_unknown]
        errors = [error for error in errors if error.path not in unknown]
    if errors:
        typed = typed_in(text) if text else None
        lines = []
        for error in errors:
            line = f"{error.path}: {error.message}"
            if typed and error.needs_quotes:
                as_typed = typed(0, f".{error.path}")
                line += f': "{as_typed}"'
            lines.append(line)
        raise KustomizeError(f"{name}: " + "\n  ".join(lines))
    return checked


def _check(value: object, shape: object, path: str, errors: list[_FieldError]) -> object:
    if value is None or shape is object:
        return value
    if isinstance(shape, list) and isinstance(value, list):
        errors += [_FieldError(f"{path}[{index}]", "is empty") for index, item in enumerate(value) if item is None]
        return [_check(item, shape[0], f"{path}[{index}]", errors) for index, item in enumerate(value)]
    if isinstance(shape, dict) and isinstance(value, dict):
        return _check_fields(value, shape, path, errors)
    if type(value) is not shape:
        names = {str: "text", bool: "true or false", int: "an integer", list: "a list", dict: "an object"}
        expected = names[shape if isinstance(shape, type) else type(shape)]
        needs_quotes = shape is str and isinstance(value, (int, float))
        remedy = "; quote it" if needs_quotes else ""
        message = f"expected {expected}, got {describe(value)}{remedy}"
        errors.append(_FieldError(path, message, needs_quotes=needs_quotes))
    return value


def _check_fields(value: dict[str, Any], shape: dict[str, Any], path: str, errors: list[_FieldError]) -> dict[str, Any]:
    spellings = {key.lower(): key for key in shape}
    checked = {}
    for key, item in value.items():
        at = f"{path}.{key}" if path else str(key)
        if ANY_KEY in shape:
            checked[key] = _check(item, shape[ANY_KEY], at, errors) or ""
        elif (known := spellings.get(str(key).lower())) is None:
            message = _unknown(str(key), shape)
            errors.append(_FieldError(at, message, is_unknown=True))
        elif item is not None:
            checked[known] = _check(item, shape[known], at, errors)
    return checked


def _unknown(key: str, shape: dict[str, Any]) -> str:
    matches = difflib.get_close_matches(key, shape, n=1)
    return f"unknown field, did you mean {matches[0]}?" if matches else "unknown field"
