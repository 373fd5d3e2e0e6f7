"""Errors as Status messages."""

import pytest

from knarr.control.api import errors
from knarr.control.api.status import from_status, to_status
from knarr.protos.k8s.meta_v1_pb2 import Status


def test_an_error_round_trips_through_status() -> None:
    details = errors.Details("web", kind="pods", causes=(errors.Cause("FieldValueInvalid", "is wrong", "spec"),))
    error = from_status(to_status(errors.Invalid("no", details)))
    assert (type(error), error.message, error.details) == (errors.Invalid, "no", details)


@pytest.mark.parametrize(
    ("code", "reason", "expected"),
    [
        (422, "", errors.Invalid),
        (403, "NotOnSundays", errors.Forbidden),
        (409, "", errors.Conflict),
        (418, "", errors.InternalError),
        (0, "", errors.InternalError),
    ],
)
def test_a_webhook_may_deny_with_any_reason(code: int, reason: str, expected: type[errors.ApiError]) -> None:
    error = from_status(Status(status="Failure", message="no", code=code, reason=reason))
    assert (type(error), error.reason) == (expected, reason)
