"""The options of a request, from its query or its body, checked as Kubernetes checks them."""

from collections.abc import Mapping
from dataclasses import dataclass

from multidict import MultiMapping

from knarr.control.api import errors
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.formats.selectors import number
from knarr.control.api.groups.group import Group
from knarr.control.api.serialization.encode import encode
from knarr.control.api.validation.objectmeta import validate_field_manager
from knarr.control.apiserver.objects.registry import DeleteOptions
from knarr.formats.units import parse_duration
from knarr.protos.k8s.meta_v1_pb2 import DeleteOptions as DeleteOptionsMessage

VALIDATIONS = ("", "Ignore", "Strict", "Warn")
MATCHES = ("Exact", "NotOlderThan", "")
UNSAFE_DELETION = "ignoreStoreReadErrorWithClusterBreakingPotential"
PROPAGATIONS = ("Foreground", "Background", "Orphan", "nil")
MATCH_FIELD = "resourceVersionMatch"


def int_parameter(query: Mapping[str, str], name: str) -> int:
    """Parse an integer query parameter, which defaults to 0. Raises BadRequest."""
    text = query.get(name) or "0"
    parsed = number(text)
    if parsed is None:
        reason = "value out of range" if text.lstrip("+-").isdecimal() else "invalid syntax"
        raise errors.BadRequest(f'strconv.ParseInt: parsing "{text[:40]}": {reason}')
    return parsed


def flag(query: Mapping[str, str], name: str) -> bool:
    """Parse a boolean query parameter. It is true if present with any value other than ``false`` or ``0``."""
    return query.get(name, "false").lower() not in ("false", "0")


def check_timeout(query: Mapping[str, str]) -> None:
    """Raise BadRequest if the parameter ``timeout`` is not a duration."""
    try:
        parse_duration(query.get("timeout") or "0")
    except ValueError as err:
        message = f'time: invalid duration "{query["timeout"][:40]}"'
        raise errors.BadRequest(f"invalid timeout specified in the request URL - {message}") from err


def _raise_if_invalid(options: str, field_errors: FieldErrors) -> None:
    if field_errors.causes:
        raise errors.invalid(Group("meta.k8s.io").kind(options, "", namespaced=False), "", field_errors.causes)


# -- reading -----------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class ListOptions:
    """The options of a list or watch request, apart from the selectors. A ``limit`` of 0 means no limit."""

    limit: int
    token: str
    version: str
    match: str
    timeout_s: int
    bookmarks: bool
    initial: bool


def list_options(query: Mapping[str, str], watching: bool) -> ListOptions:
    """The options of a list or watch. Raises BadRequest, Invalid."""
    options = ListOptions(
        max(int_parameter(query, "limit"), 0),
        query.get("continue", ""),
        query.get("resourceVersion", ""),
        query.get(MATCH_FIELD, ""),
        max(int_parameter(query, "timeoutSeconds"), 0),
        flag(query, "allowWatchBookmarks"),
        flag(query, "sendInitialEvents"),
    )
    field_errors = FieldErrors()
    (_check_watch if watching else _check_list)(options, "sendInitialEvents" in query, field_errors)
    _raise_if_invalid("ListOptions", field_errors)
    if options.token and options.version not in ("", "0"):
        raise errors.BadRequest("specifying resource version is not allowed when using continue")
    return options


def _check_list(options: ListOptions, has_initial: bool, field_errors: FieldErrors) -> None:
    if options.match:
        if not options.version:
            field_errors.forbidden(MATCH_FIELD, "resourceVersionMatch is forbidden unless resourceVersion is provided")
        if options.token:
            field_errors.forbidden(MATCH_FIELD, "resourceVersionMatch is forbidden when continue is provided")
        if options.match not in MATCHES:
            field_errors.not_supported(MATCH_FIELD, options.match, MATCHES, in_order=True)
        if options.match == "Exact" and options.version == "0":
            field_errors.forbidden(MATCH_FIELD, 'resourceVersionMatch "exact" is forbidden for resourceVersion "0"')
    if has_initial:
        field_errors.forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list")


def _check_watch(options: ListOptions, has_initial: bool, field_errors: FieldErrors) -> None:
    if has_initial and options.match != "NotOlderThan":
        field_errors.forbidden(MATCH_FIELD, "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan")
    if options.match:
        if not has_initial:
            field_errors.forbidden(
                MATCH_FIELD, "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided"
            )
        if options.match != "NotOlderThan":
            field_errors.not_supported(MATCH_FIELD, options.match, ("NotOlderThan",))
    if options.token and (options.match or options.version in ("", "0")):
        field_errors.forbidden(MATCH_FIELD, "resourceVersionMatch is forbidden when continue is provided")


# -- writing -----------------------------------------------------------------------------------------------------


def is_dry_run(query: MultiMapping[str], options: str, patch_type: str = "") -> bool:
    """Validate a write's query parameters, and return whether it is a dry run. Raises Invalid.

    ``options`` is the type name to use in errors, such as "CreateOptions".
    """
    field_errors = FieldErrors()
    manager = query.get("fieldManager", "")
    if patch_type == "apply" and not manager:
        field_errors.required("fieldManager", "is required for apply patch")
    elif patch_type not in ("", "apply") and "force" in query:
        field_errors.forbidden("force", "may not be specified for non-apply patch")
    validate_field_manager(manager, "fieldManager", field_errors)
    dry_run = query.getall("dryRun", [])
    _check_dry_run(dry_run, field_errors)
    if query.get("fieldValidation", "") not in VALIDATIONS:
        field_errors.not_supported("fieldValidation", query["fieldValidation"], VALIDATIONS)
    _raise_if_invalid(options, field_errors)
    return bool(dry_run)


def _check_dry_run(values: list[str], field_errors: FieldErrors) -> None:
    if any(value != "All" for value in values):
        field_errors.not_supported("dryRun", values, ("All",))


# -- deleting ----------------------------------------------------------------------------------------------------


def queried_delete_options(query: MultiMapping[str]) -> DeleteOptions:
    """The options of a deletion whose request has no body. Raises BadRequest, Invalid."""
    message = DeleteOptionsMessage(dryRun=query.getall("dryRun", []))
    if "gracePeriodSeconds" in query:
        message.gracePeriodSeconds = int_parameter(query, "gracePeriodSeconds")
    if "propagationPolicy" in query:
        message.propagationPolicy = query["propagationPolicy"]
    if "orphanDependents" in query:
        message.orphanDependents = flag(query, "orphanDependents")
    if flag(query, UNSAFE_DELETION):
        setattr(message, UNSAFE_DELETION, True)
    return delete_options(message)


def delete_options(message: DeleteOptionsMessage) -> DeleteOptions:
    """Validate a DeleteOptions message and convert it to the internal options. Raises Invalid."""
    field_errors = FieldErrors()
    propagation = message.propagationPolicy
    if message.HasField("orphanDependents"):
        if message.HasField("propagationPolicy"):
            conflict = "orphanDependents and deletionPropagation cannot be both set"
            field_errors.invalid("propagationPolicy", propagation, conflict)
        propagation = "Orphan" if message.orphanDependents else "Background"
    if message.HasField("propagationPolicy") and message.propagationPolicy not in PROPAGATIONS[:-1]:
        field_errors.not_supported("propagationPolicy", message.propagationPolicy, PROPAGATIONS, in_order=True)
    if getattr(message, UNSAFE_DELETION):
        field_errors.forbidden(UNSAFE_DELETION, "knarr cannot delete an object that it cannot read; remove this option")
    _check_dry_run([*message.dryRun], field_errors)
    _raise_if_invalid("DeleteOptions", field_errors)
    grace = message.gracePeriodSeconds if message.HasField("gracePeriodSeconds") else None
    return DeleteOptions(
        grace_s=1 if grace is not None and grace < 0 else grace,
        propagation=propagation,
        uid=message.preconditions.uid,
        resource_version=message.preconditions.resourceVersion,
        dry_run=bool(message.dryRun),
        as_sent=encode(message),
    )
