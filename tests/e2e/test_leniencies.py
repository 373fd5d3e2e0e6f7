"""The test kit warns of what works only on knarr, and not of its portable counterpart."""

import subprocess
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from support.controller_scenarios.manifests import CLAIM, LABELS, job, pod, template, workload

from knarr import Namespace, PortabilityWarning, TemporaryCluster
from knarr.containers.leniencies import Leniency
from knarr.control.api.kinds import by_name

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def cluster() -> Iterator[TemporaryCluster]:
    with TemporaryCluster(containers=False) as started:
        yield started


def manifest(target: str, spec: dict[str, Any]) -> dict[str, Any]:
    plural, name = target.split("/")
    kind = by_name(plural)
    return {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "metadata": {"name": name, "labels": LABELS},
        "spec": spec,
    }


def named_in(text: object) -> set[Leniency]:
    return {leniency for leniency in Leniency if leniency.value[0] in str(text)}


@contextmanager
def reporting(cluster: TemporaryCluster, *expected: Leniency) -> Iterator[Namespace]:
    """A namespace that must get the events of exactly these leniencies, and a warning for each."""
    with pytest.warns(PortabilityWarning) as caught, cluster.namespace() as knarr:
        yield knarr
        knarr.wait("events", lambda events: named_in(events) >= set(expected))
    assert named_in([str(warning.message) for warning in caught]) == set(expected)


def test_workloads_that_would_wait(cluster: TemporaryCluster) -> None:
    with reporting(cluster, Leniency.STUCK_STATEFULSET, Leniency.MAX_UNAVAILABLE, Leniency.DELETED_JOB_POD) as knarr:
        unschedulable = template(nodeSelector={"disk": "tape"}, restartPolicy="Never")
        knarr.apply(manifest("jobs/import", job("v1") | unschedulable), wait=False)
        knarr.delete(f"pod/{knarr.wait('pods', bool)[0]['metadata']['name']}")
        knarr.apply(manifest("statefulsets/db", workload(**template(nodeSelector={"disk": "tape"}))), wait=False)
        knarr.wait("pod/db-0", "create")
        knarr.apply(manifest("statefulsets/db", workload(updateStrategy={"rollingUpdate": {"maxUnavailable": 2}})))


def test_pods_that_would_not_run(cluster: TemporaryCluster) -> None:
    expected = Leniency.NODE_NAME, Leniency.STOP_SIGNAL, Leniency.VOLUME_OWNER, Leniency.SHARED_VOLUME
    with reporting(cluster, *expected) as knarr:
        pinned = pod(nodeName=knarr.get("nodes")[0]["metadata"]["name"], nodeSelector={"a": "b"}, os={"name": "linux"})
        pinned["containers"][0]["lifecycle"] = {"stopSignal": "SIGINT"}
        volumes = [{"name": "files", "persistentVolumeClaim": {"claimName": "files"}}]
        sharing = template(volumes=volumes, securityContext={"runAsUser": 1000})
        knarr.apply(
            manifest("pods/pinned", pinned),
            manifest("persistentvolumeclaims/files", CLAIM | {"storageClassName": "standard"}),
            manifest("deployments/shop", workload(replicas=2, **sharing)),
        )


def test_a_policy_that_would_block_the_ingress_controller(cluster: TemporaryCluster) -> None:
    with reporting(cluster, Leniency.INGRESS_POLICY) as knarr:
        knarr.apply(manifest("pods/shop", pod()))
        knarr.apply(
            manifest("services/shop", {"selector": LABELS, "ports": [{"port": 80}]}),
            manifest("ingresses/shop", {"defaultBackend": {"service": {"name": "shop", "port": {"number": 80}}}}),
            manifest("networkpolicies/strict", {"podSelector": {}, "policyTypes": ["Ingress"]}),
            wait=False,
        )


def test_commands_that_kubectl_would_get_wrong(cluster: TemporaryCluster) -> None:
    ports = [{"name": protocol.lower(), "protocol": protocol, "port": 53} for protocol in ("TCP", "UDP")]
    with warnings.catch_warnings(action="error", category=PortabilityWarning), cluster.namespace() as knarr:
        for image in ("v1", "v2"):
            knarr.apply(manifest("statefulsets/db", workload(**template(image))))
        with pytest.warns(PortabilityWarning, match="statefulset/db: ctl exposes"):
            knarr.ctl("expose", "statefulset/db", "--port=80")
        knarr.apply(manifest("services/dns", {"ports": ports[:1]}), wait=False)
        with pytest.warns(PortabilityWarning, match="ports of Service dns: ctl apply"):
            knarr.apply(manifest("services/dns", {"ports": ports}), wait=False)


@pytest.mark.parametrize(("setting", "code"), [("error", 0), ("error::knarr.PortabilityWarning", 1)])
def test_only_a_filter_that_names_the_warning_fails_a_test(setting: str, code: int, tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nfilterwarnings = {setting}")
    test = "import knarr, warnings\ndef test_app(): warnings.warn('lenient', knarr.PortabilityWarning)"
    (tmp_path / "test_app.py").write_text(test)
    argv = [sys.executable, "-m", "pytest", "-p", "no:asyncio"]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == code and "PortabilityWarning: lenient" in result.stdout, result.stdout
