"""The fields of disabled feature gates are dropped, unless the stored object uses them."""

import pytest

from knarr.control.api.admission.normalization import FEATURE_GATES, normalize
from knarr.control.api.groups import SERVED
from knarr.protos.k8s import core_v1_pb2 as core

ALL = frozenset(FEATURE_GATES)


def pod(signal: str | None = None) -> core.Pod:
    return core.Pod(spec={"containers": [{"lifecycle": {"stopSignal": signal}}]})


@pytest.mark.parametrize(
    ("old", "gates", "expected"),
    [
        (None, ALL, None),
        (pod(), ALL, None),
        (pod("SIGHUP"), ALL, "SIGINT"),
        (None, ALL - {"ContainerStopSignals"}, "SIGINT"),
    ],
)
def test_a_gated_field_is_kept_only_if_enabled_or_in_use(
    old: core.Pod | None, gates: frozenset[str], expected: str | None
) -> None:
    new = pod("SIGINT")
    normalize(new, old, gates)
    assert new == pod(expected)


def test_an_empty_object_of_any_kind_stays_empty() -> None:
    for kind in SERVED:
        obj = kind.message()
        normalize(obj, None, ALL)
        assert not obj.ListFields()
