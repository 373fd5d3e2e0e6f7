"""Which existing objects the pytest fixture lets a chart adopt or replace."""

import pytest

from knarr.ctl.dev.project.documents import Key
from knarr.ctl.testkit.chart_ownership import hook_receipt, is_from_fixture, release_receipt
from knarr.protos.k8s.core_v1_pb2 import Secret

RECEIPTS = {release_receipt("test-1", "shop"), hook_receipt(Key("Secret", "shared", "login"))}


def of_release(namespace, name):
    return {"meta.helm.sh/release-namespace": namespace, "meta.helm.sh/release-name": name}


@pytest.mark.parametrize(
    ("name", "annotations", "expected"),
    [
        ("other", of_release("test-1", "shop"), True),
        ("other", of_release("default", "shop"), False),
        ("other", of_release("test-1", "blog"), False),
        ("login", {}, False),
        ("login", {"helm.sh/hook": "pre-install"}, True),
        ("other", {"helm.sh/hook": "pre-install"}, False),
    ],
)
def test_the_proof_is_a_receipt_and_helms_annotations(name, annotations, expected):
    live = Secret(metadata={"name": name, "namespace": "shared", "annotations": annotations})
    assert is_from_fixture(live, RECEIPTS) is expected
