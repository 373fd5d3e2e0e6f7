"""Checks every function that the API server offloads during these tests.

Fixtures are not checked, since most only start a server. That is checked in the tests that start their own.
"""

import pytest
from support import offload_rule

MEASURE_WORK = ("test_expensive_requests.py", "test_thread_choice.py", "test_json_cache.py")
"""These tests count or time the work of a request, which the check repeats in the event loop."""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    if item.path.name in MEASURE_WORK:
        return (yield)
    with offload_rule.enforced() as violations:
        result = yield
    assert not set(violations)
    return result
