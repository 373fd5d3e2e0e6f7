"""Defaults that validation does not cover."""

import pytest

from knarr.control.api.defaults import default_pod_spec
from knarr.protos.k8s.core_v1_pb2 import PodSpec


@pytest.mark.parametrize(("name", "old_name"), [("robot", "before"), ("robot", ""), ("", "robot")])
def test_service_account_name_and_its_deprecated_alias_are_kept_in_sync(name: str, old_name: str) -> None:
    spec = PodSpec(serviceAccountName=name, serviceAccount=old_name)
    default_pod_spec(spec)
    assert (spec.serviceAccountName, spec.serviceAccount) == ("robot", "robot")
