"""Validate objects and report every invalid field. Pure; the defaults must be set already.

``validate(obj)`` checks a single object; ``validate_update(new, old)`` also checks that fixed fields do not change. The
rules are in one file per group of kinds. ``faults`` collects errors, ``names`` checks names, ``objectmeta`` metadata.
"""

from typing import Any

from control.api.encode import to_json
from control.api.errors import Cause
from control.api.kind import Custom, Kind, load
from control.api.kinds import by_message
from control.api.validation.cluster import validate_finalize_update
from control.api.validation.custom import check
from control.api.validation.faults import Faults
from control.api.validation.objectmeta import validate_meta, validate_meta_update
from control.api.validation.podupdates import validate_ephemeral_update as validate_ephemeral_update_of
from control.api.validation.resize import validate_resize


def validate(obj: Any, kind: Kind | None = None) -> list[Cause]:
    """Everything wrong with ``obj``; empty when it is valid. Its kind is looked up if it is not given."""
    kind, faults = kind or by_message(obj), Faults()
    validate_meta(obj.metadata, kind, faults)
    load(kind.validation)(obj, faults)
    if kind.custom:
        _check_custom(kind.custom, obj, None, faults)
    return faults.causes


def validate_new(obj: Any, kind: Kind) -> list[Cause]:
    """Everything wrong with creating ``obj``; includes ``validate(obj)``."""
    faults = Faults()
    load(kind.create_validation)(obj, faults)
    return validate(obj, kind) + faults.causes


def validate_update(new: Any, old: Any, kind: Kind | None = None) -> list[Cause]:
    """Everything wrong with replacing ``old`` by ``new``; includes ``validate(new)``.

    Errors that ``old`` has too are allowed, because ``old`` may have been stored before there was a rule against them.
    """
    faults = Faults()
    validate_meta_update(new.metadata, old.metadata, faults)
    kind = kind or by_message(new)
    if kind.custom is None:
        all_faults = validate(new, kind)
        known = validate(old, kind) if all_faults else []
        faults.causes += [cause for cause in all_faults if cause not in known]
        load(kind.update_validation)(new, old, faults)
        return faults.causes
    validate_meta(new.metadata, kind, faults)
    _check_custom(kind.custom, new, old, faults)
    return faults.causes


def validate_part(new: Any, old: Any, kind: Kind, subresource: str) -> list[Cause]:
    """Everything wrong with a write of ``new`` through a subresource; "" is the object itself."""
    if not subresource or kind.custom or kind.status_is_checked:
        return validate_update(new, old, kind)
    if subresource == "status":
        return _validate_status(new, old, kind)
    if subresource == "ephemeralcontainers":
        return validate_ephemeral_update(new, old)
    if subresource == "resize":
        return validate_resize_update(new, old)
    faults = Faults()
    if subresource == "finalize":
        validate_finalize_update(new, faults)
    return faults.causes


def _validate_status(new: Any, old: Any, kind: Kind) -> list[Cause]:
    """Everything wrong with the status and metadata of ``new``. Errors that the metadata of ``old`` has are allowed."""
    faults, known = Faults(), Faults()
    validate_meta(new.metadata, kind, faults)
    if faults.causes:
        validate_meta(old.metadata, kind, known)
        faults.causes = [cause for cause in faults.causes if cause not in known.causes]
    load(kind.status_validation)(new, old, faults)
    return faults.causes


def _check_custom(custom: Custom, new: Any, old: Any | None, faults: Faults) -> None:
    """Check a custom object by its schema, then by the schema's rules.

    Errors that ``old`` has too are allowed, because ``old`` may have been stored when the schema was another.
    """
    data, before = to_json(new), None if old is None else to_json(old)
    new_faults, known = Faults(), Faults()
    check(data, custom.schema, "", new_faults)
    if new_faults.causes and before is not None:
        check(before, custom.schema, "", known)
    left = [cause for cause in new_faults.causes if cause not in known.causes]
    faults.causes += left
    if not left and custom.has_rules:
        from control.api.cel.rules import check_rules

        check_rules(data, before, custom.schema, faults)


def validate_ephemeral_update(new: Any, old: Any) -> list[Cause]:
    """Everything wrong with the ephemeral containers that ``new`` adds to the pod ``old``."""
    faults = Faults()
    validate_ephemeral_update_of(new, old, faults)
    known = validate(old)
    return [cause for cause in validate(new) if cause not in known] + faults.causes


def validate_resize_update(new: Any, old: Any) -> list[Cause]:
    """Everything wrong with giving the containers of the pod ``old`` the resources that they have in ``new``."""
    faults = Faults()
    validate_resize(new, old, faults)
    known = validate(old)
    return faults.causes + [cause for cause in validate(new) if cause not in known]


__all__ = [
    "Faults",
    "validate",
    "validate_ephemeral_update",
    "validate_new",
    "validate_part",
    "validate_resize_update",
    "validate_update",
]
