"""Checks every function that the API server offloads during these tests."""

import pytest
from support import offload_rule

MEASURE_WORK = ("test_expensive_requests.py", "test_json_cache.py")
"""These tests count or time the work of a request, which the check repeats in the event loop."""


@pytest.fixture(autouse=True)
def _offloaded_functions_can_run_again(request):
    if request.path.name in MEASURE_WORK:
        yield
        return
    with offload_rule.enforced() as violations:
        yield
    assert not set(violations)
