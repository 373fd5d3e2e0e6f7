"""With each real client, a correct operator passes every fault, and an operator with a bug fails the matching one."""

import re
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.envtest import ControlPlane
from support.waiting import until

from knarr.ctl.envtest.assets import write_assets

pytestmark = pytest.mark.timeout(400)

ROOT = Path(__file__).parents[3]
FAULTS = ("refuse", "lose", "crash")
CLIENTS = ("kopf", "official", "knarr", "kubectl")


def variants(*in_ci):
    pairs = [(client, fault) for client in CLIENTS for fault in FAULTS]
    return [pytest.param(*pair, marks=() if pair in in_ci else pytest.mark.long) for pair in pairs]


def count_secrets(cluster, client, fault, bug=""):
    command = ["kopf", "run", "handlers.py", "-n"] if client == "kopf" else [sys.executable, "orders.py", client]
    with cluster.namespace() as kit:
        kit.apply("crd.yaml")
        program = kit.start(*command, kit.namespace, fault=fault, env={"BUG": bug})
        kit.apply("order.yaml", wait=False)
        kit.wait("order/tea", "jsonpath={.status.phase}=Done")
        count = len(kit.get("secrets"))
    if not bug:
        assert sum("create secrets/tea in" in text for text in program.faults) == 1
    if client == "kopf":
        assert "cleaned up tea" in program.output
    return count


@pytest.mark.parametrize(("client", "fault"), variants(("knarr", "refuse")))
def test_a_correct_operator_passes(cluster, client, fault):
    assert count_secrets(cluster, client, fault) == 1


@pytest.mark.parametrize(("client", "fault"), variants(("official", "refuse"), ("knarr", "lose"), ("knarr", "crash")))
def test_a_fault_exposes_its_bug(cluster, client, fault):
    count = count_secrets(cluster, client, fault, bug=fault)
    assert count > 1 if fault == "lose" else count == 0


@pytest.mark.long
@pytest.mark.parametrize("bug", FAULTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_the_bugs_are_hidden_without_a_fault(cluster, client, bug):
    assert count_secrets(cluster, client, None, bug) == 1


@pytest.mark.long
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("cluster", ["own"], indirect=True)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_correct_operator_passes_twenty_times_under_load(cluster, client):
    def repeat(fault):
        return [count_secrets(cluster, client, fault) for _ in range(20)]

    with ThreadPoolExecutor(len(FAULTS)) as pool:  # the three series compete for the CPUs and the API server
        assert list(pool.map(repeat, FAULTS)) == [[1] * 20] * len(FAULTS)


def test_the_guide(cluster):
    [source] = re.findall(r"```python\n(.*?)```", (ROOT / "docs/test/operators.md").read_text(), re.DOTALL)
    Path("guide.py").write_text(source)
    with cluster.namespace() as kit:
        runpy.run_path("guide.py")["test_order"](kit, "lose")


@pytest.mark.parametrize("fault", ["lose", *(pytest.param(f, marks=pytest.mark.long) for f in ("refuse", "crash"))])
def test_the_example(cluster, fault):
    example = runpy.run_path(str(ROOT / "examples/operator/test_crontabs.py"))
    with cluster.namespace() as kit:
        example["test_a_cron_tab_keeps_its_cron_job"](kit, fault)


@pytest.mark.long
@pytest.mark.needs("kube-controller-manager")
@pytest.mark.parametrize("fault", FAULTS)
def test_the_replica_set_controller_of_kubernetes_passes(tmp_path, fault):
    """It is written in Go, watches and writes in protobuf, and names its pods with generateName."""
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}}
    spec = {"replicas": 3, "selector": {"matchLabels": labels}, "template": template}
    path = "/apis/apps/v1/namespaces/default/replicasets"
    log = tmp_path / "log"
    with ControlPlane(write_assets(tmp_path / "assets")) as api, log.open("w") as output:
        config = api.write_kubeconfig()
        api.call("POST", path, {"metadata": {"name": "web"}, "spec": spec})
        argv = [sys.executable, "-m", "knarr.ctl", "test-fault", f"--kubeconfig={config}", fault]
        argv += ["--", "kube-controller-manager"]
        argv += [f"--kubeconfig={config}", "--controllers=replicaset", "--leader-elect=false", "--secure-port=0"]
        with subprocess.Popen(argv, stderr=output) as process:
            try:
                until(lambda: api.call("GET", f"{path}/web")["status"]["replicas"] == 3)
                until(lambda: "update the status of replicasets.apps/web" in log.read_text())
            finally:
                process.terminate()
    assert process.returncode == 0
    assert len(re.findall(r"fault \d+: .* create pods/web-\* ", log.read_text())) == 1
