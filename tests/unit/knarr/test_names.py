"""Public import names, which every later release must keep."""

import subprocess
import sys
from importlib import import_module
from inspect import signature
from pathlib import Path

import pytest

import knarr

ROOT = Path(__file__).resolve().parents[3]
RELEASED = [
    ("knarr", "Client Cluster"),
    ("knarr.control.client", "Client Informer WorkQueue errors"),
    ("knarr.protos.k8s.core_v1_pb2", "Pod Service ConfigMap"),
    ("knarr.protos.k8s.batch_v1_pb2", "CronJob"),
    ("knarr.protos.etcd.rpc_pb2", "RangeRequest"),
    ("knarr.protos.cri.runtime_pb2", "PodSandboxConfig"),
    ("knarr.protos.knarr.cluster_pb2_grpc", "ClusterStub"),
    ("knarr.protos.serving", "TLS add_flags configure_logging new_server run running"),
    ("knarr.raftstore.client", "Client"),
    ("knarr.raftstore.replicated", "Replicated ReplicatedDict ReplicatedList register wait_until_leader"),
    ("knarr.ctl.lab.cluster", "Cluster"),
]


@pytest.mark.parametrize(("module", "names"), RELEASED, ids=[module for module, _ in RELEASED])
def test_released_names_exist(module: str, names: str) -> None:
    imported = import_module(module)
    assert [name for name in names.split() if not hasattr(imported, name)] == []


def test_a_cluster_keeps_its_methods() -> None:
    page = (ROOT / "docs/test/python.md").read_text()
    released = "cut heal kill start pause resume ctl run get client kubeconfig up close"
    assert [name for name in released.split() if not hasattr(knarr.Cluster, name)] == []
    assert all(f"`{name}(" in page for name in released.split()[:6])
    parameters = list(signature(knarr.Cluster).parameters)
    assert parameters[:6] == ["nodes", "rest", "state_dir", "restart", "machines", "control_planes"]


def test_the_public_names_are_documented() -> None:
    page = (ROOT / "docs/test/python.md").read_text()
    assert all(f"| `{name}` |" in page for name in knarr.__all__)
    assert set(knarr.__all__) <= set(dir(knarr))
    with pytest.raises(AttributeError, match="'knarr' has no attribute 'Clutser'"):
        _ = knarr.Clutser


def test_importing_knarr_loads_nothing_else() -> None:
    script = "import sys; before = set(sys.modules); import knarr; print(*(set(sys.modules) - before))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, cwd=ROOT)
    only_in_a_checkout = {"knarr.installation", "knarr.installation.checkout"}
    assert set(result.stdout.split()) - only_in_a_checkout == {"knarr"}
