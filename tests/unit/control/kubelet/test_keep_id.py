"""What the kubelet reports to the runtime for keep-id."""

import json
from pathlib import PurePath

import pytest

from knarr.containers.id_sharing import Member
from knarr.control.api.pods.annotations import KEEP_ID_PEERS
from knarr.control.api.storage import claims
from knarr.control.kubelet.decisions import keep_id
from knarr.protos.k8s import core_v1_pb2 as core

CLAIM = {"persistentVolumeClaim": {"claimName": "claim"}}
ROOT = PurePath("/kubelet/claims")


def pod_with(source: dict[str, object]) -> core.Pod:
    container = {"name": "main", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    return core.Pod(spec={"containers": [container], "volumes": [{"name": "data", "volumeSource": source}]})


@pytest.mark.parametrize(
    ("source", "provisioner", "path", "expected"),
    [
        ({"emptyDir": {}}, "", "/kubelet/pods/1/volumes/data", [True]),
        (CLAIM, claims.NODE_DISK, "/kubelet/claims/pvc-1", [True]),
        (CLAIM, claims.NODE_DISK, "/home/ada/pvc-1", [False]),
        (CLAIM, "", "/kubelet/claims/pvc-1", [False]),
        ({"hostPath": {"path": "/kubelet/claims/pvc-1"}}, claims.NODE_DISK, "/kubelet/claims/pvc-1", []),
        ({"secret": {"secretName": "key"}}, "", "/kubelet/pods/1/volumes/data", []),
    ],
)
def test_owners_may_change_only_in_volumes_that_the_kubelet_has_created(
    source: dict[str, object], provisioner: str, path: str, expected: list[bool]
) -> None:
    pod = pod_with(source)
    volume = core.PersistentVolume(metadata={"name": "pvc-1", "annotations": {claims.PROVISIONED_BY: provisioner}})
    sharing = keep_id.sharing(pod, pod.spec.containers[0], {"data": path}, {"claim": volume}, ROOT)
    assert [volume.is_owned for volume in sharing.volumes] == expected


@pytest.mark.parametrize(
    ("source", "expected"), [(CLAIM, [Member("web", "shop", "1000", sources=None)]), ({"emptyDir": {}}, [])]
)
def test_the_author_of_a_pod_names_no_host_path(source: dict[str, object], expected: list[Member]) -> None:
    pod = pod_with(source)
    peer = {"name": "web", "image": "shop", "user": "1000", "request": "5:5", "sources": [["/etc", False]]}
    volume = {"name": "host", "path": "/home", "is_owned": True}
    pod.metadata.annotations[KEEP_ID_PEERS] = json.dumps({"peers": [peer], "volumes": [volume]})
    sharing = keep_id.sharing(pod, pod.spec.containers[0], {}, {}, ROOT)
    assert (sharing.volumes, sharing.peers) == ([], expected)
