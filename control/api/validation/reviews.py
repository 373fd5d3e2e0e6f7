"""Validation of access reviews."""

from collections.abc import Sequence

from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.validation.objectmeta import validate_requirement, validate_values
from knarr.protos.k8s import authorization_v1_pb2 as pb
from knarr.protos.k8s.meta_v1_pb2 import FieldSelectorRequirement, LabelSelectorRequirement


def validate_access_review(
    review: pb.SubjectAccessReview | pb.SelfSubjectAccessReview | pb.LocalSubjectAccessReview, errors: FieldErrors
) -> None:
    """Check that an access review is unnamed, identifies a subject, and asks about either a resource or a URL path."""
    spec = review.spec
    is_local = isinstance(review, pb.LocalSubjectAccessReview)
    has_path = spec.HasField("nonResourceAttributes")
    if spec.HasField("resourceAttributes") == has_path:
        message = "exactly one of nonResourceAttributes or resourceAttributes must be specified"
        errors.invalid("spec", spec.nonResourceAttributes if has_path else NULL, message)
    if isinstance(spec, pb.SubjectAccessReviewSpec) and not spec.user and not spec.groups:
        errors.invalid("spec.user", "", "at least one of user or group must be specified")
    if review.metadata.name:
        errors.invalid("metadata", None, "must be empty except for namespace" if is_local else "must be empty")
    if is_local and has_path:
        errors.invalid("spec.nonResourceAttributes", None, "disallowed on this kind of request")
    for field in ("fieldSelector", "labelSelector"):
        if spec.resourceAttributes.HasField(field):
            _validate_selector(getattr(spec.resourceAttributes, field), f"spec.resourceAttributes.{field}", errors)


def _validate_selector(
    selector: pb.FieldSelectorAttributes | pb.LabelSelectorAttributes, path: str, errors: FieldErrors
) -> None:
    """Check that a selector is either a text or a list. Any operator is valid, because the client may be newer."""
    if selector.rawSelector and selector.requirements:
        errors.invalid(
            f"{path}.rawSelector", selector.rawSelector, "may not specified at the same time as requirements"
        )
    elif not selector.rawSelector and not selector.requirements:
        errors.required(f"{path}.requirements", f"when {path} is specified, requirements or rawSelector is required")
    terms: Sequence[LabelSelectorRequirement | FieldSelectorRequirement] = selector.requirements
    for index, term in enumerate(terms):
        at = f"{path}.requirements[{index}]"
        if isinstance(term, LabelSelectorRequirement):
            validate_requirement(term, at, [term.operator], errors)
            continue
        if not term.key:
            errors.required(f"{at}.key", "must be specified")
        validate_values(term.operator, term.values, f"{at}.values", errors)
