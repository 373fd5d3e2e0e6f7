"""Checks the fields of a kustomization and their types. Pure."""

import difflib
from collections.abc import Iterator
from typing import Any

from control.api.codec import typed_in, yaml_documents
from control.api.serialization.scalars import describe
from ctl.lib.kustomize.resource import KustomizeError

QUOTE = "; quote it"
ANY_KEY = "*"
"""Stands for any field name."""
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

FIELDS: dict[str, Any] = {
    **dict.fromkeys(("apiVersion", "kind", "namespace", "namePrefix", "nameSuffix"), str),
    "metadata": {"name": str, "namespace": str, "labels": _PAIRS, "annotations": _PAIRS},
    **{name: [str] for name in ("resources", "bases", "components", "patchesStrategicMerge")},
    **dict.fromkeys(("commonLabels", "commonAnnotations"), _PAIRS),
    "labels": [
        {
            "pairs": _PAIRS,
            **dict.fromkeys(("includeSelectors", "includeTemplates", "includeVolumeClaimTemplates"), bool),
            "fields": [{**_TYPE, "path": str, "create": bool}],
        }
    ],
    **{name: [_PATCH] for name in ("patches", "patchesJson6902")},
    **{name: [_IMAGE] for name in ("images", "imageTags")},
    "replicas": [{"name": str, "count": int}],
    "configMapGenerator": [_GENERATOR],
    "secretGenerator": [{**_GENERATOR, "type": str}],
    "generatorOptions": _OPTIONS,
    "replacements": [
        {
            "path": str,
            "source": {**_ID, "fieldPath": str, "options": _FIELD},
            "sourceValue": str,
            "targets": [{"select": _SELECTOR, "reject": [_SELECTOR], "fieldPaths": [str], "options": _FIELD}],
        }
    ],
    "sortOptions": {"order": str, "legacySortOptions": {"orderFirst": [str], "orderLast": [str]}},
}
UNSUPPORTED = (
    *("vars", "crds", "openapi", "configurations", "generators", "transformers", "validators"),
    *("helmCharts", "helmGlobals", "helmChartInflationGenerator", "buildMetadata"),
)
"""Fields of kustomize that are not supported here."""


def parse(name: str, text: str, shape: Any = FIELDS) -> dict[str, Any]:
    """Parse the kustomization (or another ``shape``) in the file ``name``. Raises KustomizeError with all errors."""
    try:
        documents = yaml_documents(text)
    except ValueError as err:
        raise KustomizeError(f"{name}: {err}") from err
    if len(documents) != 1 or documents[0] == {}:
        raise KustomizeError(f"{name} is empty" if len(documents) < 2 else f"{name} has more than one document")
    typed = typed_in(text)
    errors = [
        f"{path}: {error}" + (f': "{typed(0, f".{path}")}"' if error.endswith(QUOTE) else "")
        for path, error in _errors(documents[0], shape, "")
    ]
    if errors:
        raise KustomizeError(f"{name}: " + "\n  ".join(errors))
    document: dict[str, Any] = documents[0]
    return document


def _errors(value: Any, shape: Any, path: str) -> Iterator[tuple[str, str]]:
    if value is None:
        return
    if isinstance(shape, list):
        if not isinstance(value, list):
            yield path, f"expected a list, got {describe(value)}"
            return
        for index, item in enumerate(value):
            if item is None:
                yield f"{path}[{index}]", "is empty"
            yield from _errors(item, shape[0], f"{path}[{index}]")
    elif isinstance(shape, dict):
        if not isinstance(value, dict):
            yield path, f"expected an object, got {describe(value)}"
            return
        for key, item in value.items():
            at = f"{path}.{key}" if path else str(key)
            if known := shape.get(key) or shape.get(ANY_KEY):
                yield from _errors(item, known, at)
            else:
                yield at, _unknown(str(key), shape)
    elif type(value) is not shape:
        expected = {str: "text", bool: "true or false", int: "an integer"}[shape]
        remedy = QUOTE if shape is str and isinstance(value, (int, float)) else ""
        yield path, f"expected {expected}, got {describe(value)}{remedy}"


def _unknown(key: str, shape: dict[str, Any]) -> str:
    if shape is FIELDS and key in UNSUPPORTED:
        return "this field of kustomize is not supported here: build with kustomize itself, and apply what it prints"
    matches = difflib.get_close_matches(key, shape, n=1)
    return "unknown field" + (f", did you mean {matches[0]}?" if matches else "")
