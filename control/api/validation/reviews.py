"""Validation of access reviews."""

from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.protos.k8s import authorization_v1_pb2 as pb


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
