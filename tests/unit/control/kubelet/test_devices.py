"""Which devices of a pod's claims a container gets."""

from typing import Any

import pytest

from knarr.control.kubelet.devices.device_plugins import available, registration_error
from knarr.control.kubelet.devices.dra import cdi_ids
from knarr.protos.deviceplugin.deviceplugin_pb2 import RegisterRequest
from knarr.protos.k8s import core_v1_pb2 as core

CLAIMS = {
    "gpus": {
        "devices": [
            {"requests": ["big"], "ids": ["x=1"]},
            {"requests": ["any/small"], "ids": ["x=2", "x=3"]},
            {"requests": [], "ids": ["x=all"]},
        ]
    }
}


@pytest.mark.parametrize(
    ("claims", "ids"),
    [
        ([{"name": "gpus"}], ["x=1", "x=2", "x=3", "x=all"]),
        ([{"name": "gpus", "request": "any"}], ["x=2", "x=3", "x=all"]),
        ([{"name": "gpus", "request": "big"}, {"name": "gpus"}], ["x=1", "x=all", "x=2", "x=3"]),
        ([], []),
    ],
)
def test_a_container_gets_the_devices_that_it_names(claims: list[dict[str, str]], ids: list[str]) -> None:
    assert cdi_ids(core.Container(resources={"claims": claims}), CLAIMS) == ids


def test_plugin_devices_are_reused_from_init_containers_but_not_from_sidecars(pod: Any) -> None:
    web = pod("main", init=("first", {"name": "sidecar", "image": "i", "restartPolicy": "Always"}))
    own = {"first": {"ids": ["a", "b"]}, "sidecar": {"ids": ["a"]}}
    assert available(web, "main", ["a", "b", "c", "d"], own, [{"main": {"ids": ["c"]}}]) == (["b"], ["d"])


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"version": "v1alpha"}, "supports v1beta1"),
        ({"resource_name": "cpu"}, "extended"),
        ({"endpoint": "../x"}, "in the directory of"),
    ],
)
def test_an_invalid_plugin_registration_is_rejected_with_the_reason(change: dict[str, str], says: str) -> None:
    good = {"version": "v1beta1", "resource_name": "example.test/gpu", "endpoint": "gpu.sock"}
    assert not registration_error(RegisterRequest(**good)) and says in registration_error(
        RegisterRequest(**good | change)
    )
