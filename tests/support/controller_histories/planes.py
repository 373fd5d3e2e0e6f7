"""Starts the two control planes with all of their controllers, and with short periods for Kubernetes' timers."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import yaml

from knarr.control.apiserver.options import CONTROLLERS
from support.controller_histories.api import path_of
from support.controller_histories.metrics import metrics_adapter
from support.controller_histories.mirror import Mirror
from support.controller_scenarios.planes import Extras, knarr_cluster, kubernetes_cluster
from support.envtest import ControlPlane, write_certificate
from support.waiting import until

HERE = Path(__file__).parent
KUBERNETES_FLAGS = (
    "--controllers=*,bootstrap-signer-controller,token-cleaner-controller,-ttl-controller",
    "--allocate-node-cidrs",
    "--horizontal-pod-autoscaler-sync-period=3s",
    "--node-monitor-period=1s",
    "--pvclaimbinder-sync-period=5s",
    # Without the following flags, the unready nodes of one history would delay the evictions of another.
    "--large-cluster-size-threshold=0",
    "--node-eviction-rate=100",
    "--secondary-node-eviction-rate=100",
)


@contextmanager
def both_planes(assets: Path, directory: Path, uses_account_controller: bool = False) -> Iterator[list[Mirror]]:
    """Yield the mirrors of knarr and of Kubernetes. ``directory`` receives the files of a CA.

    If ``uses_account_controller`` is set, knarr's controller manager creates the default service accounts instead of
    its API server, as it does in a cluster with kube-apiserver.
    """
    certificate, key = write_certificate(directory / "ca", "CN=ca")
    root_ca = f"--root-ca-file={certificate}"
    flags = [
        "--cluster-cidr=10.128.0.0/12",
        f"--cluster-signing-cert-file={certificate}",
        f"--cluster-signing-key-file={key}",
    ]
    ours = Extras([*flags, root_ca] if uses_account_controller else flags, _create_shared_objects)
    signing_key = f"--service-account-private-key-file={key}"
    theirs = Extras([*flags, root_ca, signing_key, *KUBERNETES_FLAGS], _create_shared_objects)
    embedded = [name for name in CONTROLLERS if not (uses_account_controller and name == "serviceaccount")]
    programs = Path(shutil.which("kube-apiserver")).resolve().parent
    with ExitStack() as stack:
        reference = stack.enter_context(kubernetes_cluster(programs, assets / "etcd", extras=theirs))
        knarr = stack.enter_context(knarr_cluster(assets, extras=ours, embedded=embedded, script=HERE / "manager.py"))
        mirrors = []
        for cluster in (knarr, reference):
            cluster.enter("start")
            mirrors.append(stack.enter_context(Mirror(cluster.plane).watching()))
            stack.enter_context(metrics_adapter(mirrors[-1]))
            _wait_for_controllers(cluster.plane)
        yield mirrors


def _create_shared_objects(plane: ControlPlane) -> None:
    """Run this before the controllers start, because Kubernetes' controllers discover new kinds only every 30 s."""
    until(lambda: plane.request("GET", path_of("namespaces/kube-public"))[0] == 200)
    for plural, obj in yaml.safe_load((HERE / "shared.yaml").read_text()).items():
        plane.call("POST", path_of(plural, obj["metadata"].get("namespace", "")), obj)
    until(lambda: plane.request("GET", path_of("herds"))[0] == 200)


def _wait_for_controllers(plane: ControlPlane) -> None:
    """Wait until the garbage collector works. It needs the caches of all kinds, and so it starts last."""
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "gone"}
    plane.call("POST", path_of("secrets", "start"), {"metadata": {"name": "garbage", "ownerReferences": [owner]}})
    until(lambda: plane.request("GET", path_of("secrets/garbage", "start"))[0] == 404, "the controllers", 180)
