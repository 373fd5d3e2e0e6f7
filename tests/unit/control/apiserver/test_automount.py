"""Automatic mounting of service account tokens."""

from typing import Any

import pytest

from knarr.control.apiserver.admission.service_account import MOUNT_PATH, assign_service_account
from knarr.protos.k8s import core_v1_pb2 as core


def admit(account: dict[str, Any], **spec: Any) -> core.PodSpec:
    """The admitted spec of a pod with two containers. ``mounts`` sets the volume mounts of the first."""
    containers = [{"name": "a", "volumeMounts": spec.pop("mounts", [])}, {"name": "b"}]
    pod = core.Pod(spec={"containers": containers, **spec})
    assign_service_account(pod, core.ServiceAccount(metadata={"name": "robot"}, **account), "access")
    return pod.spec


def test_every_container_gets_the_token_of_the_account() -> None:
    spec = admit({"imagePullSecrets": [{"name": "hub"}]}, initContainers=[{"name": "i"}])
    assert (spec.serviceAccountName, spec.imagePullSecrets[0].name) == ("robot", "hub")
    for container in (*spec.initContainers, *spec.containers):
        assert [(mount.name, mount.mountPath, mount.readOnly) for mount in container.volumeMounts] == [
            ("access", MOUNT_PATH, True)
        ]
    paths = [spec.volumes[0].volumeSource.projected.sources[0].serviceAccountToken.path]
    assert (spec.volumes[0].name, paths) == ("access", ["token"])


@pytest.mark.parametrize(
    ("account", "pod", "is_given"),
    [(None, None, True), (False, None, False), (False, True, True), (True, False, False), (None, False, False)],
)
def test_the_pods_automount_setting_overrides_the_accounts(
    account: bool | None, pod: bool | None, is_given: bool
) -> None:
    settings = [{} if value is None else {"automountServiceAccountToken": value} for value in (account, pod)]
    assert bool(admit(settings[0], **settings[1]).volumes) is is_given


def test_a_containers_own_mount_at_the_token_path_stays() -> None:
    spec = admit({}, mounts=[{"name": "mine", "mountPath": MOUNT_PATH}])
    assert [container.volumeMounts[0].name for container in spec.containers] == ["mine", "access"]
