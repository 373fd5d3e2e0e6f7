"""The parts of the test kit that need no cluster: readiness, shared images, the environment and the plugin's cost."""

import errno
import importlib
import os
import subprocess
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_name
from knarr.ctl.kubectl.read.readiness import (
    READY,
    SETTLE_S,
    STABLE_S,
    Progress,
    State,
    Verdict,
    check_object,
    check_pod,
    check_target,
)
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.images import share_images
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.ctl.testkit.environment import client_environment
from knarr.ctl.testkit.namespace import Namespace
from knarr.protos.k8s.core_v1_pb2 import Event, PersistentVolumeClaim, Pod
from knarr.protos.k8s.meta_v1_pb2 import PartialObjectMetadata
from knarr.protos.k8s.storage_v1_pb2 import StorageClass
from tests.support import crash_loops
from tests.support.memory_client import MemoryClient

STARTING = Verdict(State.PROGRESSING, "starting")


def crash(run: int) -> Verdict:
    return Verdict(State.BLOCKED, "crash-looping", f"app/{run}")


def pod(phase: str = "Running", **container: Any) -> Any:
    status = {"phase": phase, "containerStatuses": [{"name": "c", **container}]}
    return from_json({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "status": status})


def waiting(reason: str, restarts: int = 0) -> Any:
    return pod(state={"waiting": {"reason": reason}}, restartCount=restarts, lastState={"terminated": {"exitCode": 3}})


@pytest.mark.parametrize(
    ("obj", "state", "reason"),
    [
        (waiting("ContainerCreating"), State.PROGRESSING, "pod p"),
        (waiting("ImagePullBackOff"), State.FAILED, "container c: ImagePullBackOff"),
        (waiting("CreateContainerConfigError"), State.BLOCKED, "CreateContainerConfigError"),
        (waiting("CrashLoopBackOff", 1), State.PROGRESSING, "exit code 3"),
        (waiting("CrashLoopBackOff", 2), State.BLOCKED, "exit code 3"),
        (pod("Failed", state={"terminated": {"exitCode": 7}}), State.FAILED, "exit code 7"),
        (pod("Succeeded"), State.READY, ""),
    ],
)
def test_the_state_of_a_pod(obj: Any, state: State, reason: str) -> None:
    verdict = check_pod(obj)
    assert verdict.state == state
    assert reason in verdict.reason


@pytest.mark.parametrize(
    ("name", "state"), [("Complete", State.READY), ("Failed", State.FAILED), ("Other", State.PROGRESSING)]
)
def test_a_job_is_ready_when_it_is_complete(name: str, state: State) -> None:
    status = {"conditions": [{"type": name, "status": "True"}]}
    assert check_object("Job", from_json({"apiVersion": "batch/v1", "kind": "Job", "status": status})).state == state


def condition(name: str, status: str, reason: str = "") -> dict[str, Any]:
    return {"conditions": [{"type": name, "status": status, "reason": reason}]}


@pytest.mark.parametrize(
    ("status", "event", "reason"),
    [
        (None, "", ""),
        ({"replicas": 1}, "Normal", ""),
        ({"phase": "Done"}, "Warning", ""),
        ({"phase": "Paused"}, "", ""),
        (None, "Warning", "event NoQuota"),
        ({"phase": "Failed", "message": "disk full"}, "", "phase=Failed: disk full"),
        ({"phase": "Pending"}, "", "phase=Pending"),
        ({"ready": False}, "", "ready=false"),
        (condition("Stalled", "True"), "", "Stalled=True"),
        (condition("Ready", "Unknown"), "", "Ready=Unknown"),
        (condition("Ready", "False", "Suspended"), "", "Ready=False: Suspended"),
    ],
)
def test_a_custom_resource_is_judged_as_in_ctl_why_but_never_ends_the_wait(status, event, reason, monkeypatch) -> None:
    monkeypatch.setattr("knarr.control.insight.health.other_kinds.status_json", lambda _: status)
    events = [Event(type=event, reason="NoQuota")] if event else []
    assert check_object("", PartialObjectMetadata(), events) == (
        Verdict(State.PROGRESSING, reason) if reason else READY
    )


@pytest.mark.parametrize(
    ("version", "kind", "status", "state"),
    [
        ("v1", "PersistentVolumeClaim", {"phase": "Lost"}, State.PROGRESSING),
        ("autoscaling/v2", "HorizontalPodAutoscaler", condition("ScalingActive", "False", "Failed"), State.READY),
        ("autoscaling/v2", "HorizontalPodAutoscaler", condition("AbleToScale", "False", "Failed"), State.PROGRESSING),
    ],
)
def test_the_wait_skips_what_needs_a_running_pod(version: str, kind: str, status: Any, state: State) -> None:
    assert check_object(kind, from_json({"apiVersion": version, "kind": kind, "status": status})).state == state


@pytest.mark.parametrize(
    ("spec", "is_used", "reason"),
    [
        ({"storageClassName": "late"}, False, ""),
        ({"storageClassName": "late"}, True, "it is not bound, although pod p uses it"),
        ({"storageClassName": "late", "volumeName": "missing"}, False, "it is not bound to a volume"),
        ({"storageClassName": ""}, False, "it is not bound to a volume"),
        ({"storageClassName": "early"}, False, "its volume has not been provisioned"),
        ({"storageClassName": "missing"}, False, "its storage class missing does not exist"),
    ],
)
async def test_a_pending_claim_is_ready_only_if_it_waits_for_its_first_pod(spec, is_used: bool, reason: str) -> None:
    volume = {"volumeSource": {"persistentVolumeClaim": {"claimName": "data" if is_used else "other"}}}
    client = MemoryClient(
        PersistentVolumeClaim(metadata={"name": "data", "namespace": "a"}, spec=spec, status={"phase": "Pending"}),
        Pod(metadata={"name": "p", "namespace": "a"}, spec={"volumes": [volume]}),
        StorageClass(metadata={"name": "late"}, volumeBindingMode="WaitForFirstConsumer"),
        StorageClass(metadata={"name": "early"}, volumeBindingMode="Immediate"),
    )
    target = SimpleNamespace(kind=by_name("pvc"), name="data", namespace="a")
    assert await check_target(client, target) == (Verdict(State.PROGRESSING, reason) if reason else READY)


def test_a_pod_is_not_ready_between_two_crashes(monkeypatch) -> None:
    monkeypatch.setattr("time.time", lambda: crash_loops.NOW)
    for uptime_s, state in (3, State.PROGRESSING), (100, State.READY):
        document = crash_loops.restarted(2, last_run_s=5, uptime_s=uptime_s)
        document["status"]["conditions"] = [{"type": "Ready", "status": "True"}]
        assert check_pod(from_json({"apiVersion": "v1", "kind": "Pod", **document})).state == state


def test_an_app_may_crash_until_its_database_is_ready() -> None:
    progress = Progress(0)
    assert progress.observe({"app": crash(2), "db": STARTING}, 10)
    assert progress.observe({"app": crash(2), "db": STARTING}, 20)
    assert progress.observe({"app": crash(2), "db": READY}, 21)
    assert progress.observe({"app": crash(2), "db": READY}, 30)
    assert progress.observe({"app": crash(3), "db": READY}, 31)
    with pytest.raises(CtlError, match=r"^app is not ready: crash-looping$"):
        progress.observe({"app": crash(3), "db": READY}, 30 + SETTLE_S)


def test_a_failure_does_not_wait_for_other_objects() -> None:
    with pytest.raises(CtlError, match=r"^app is not ready: no image\ndb is"):
        Progress(0).observe({"db": STARTING, "app": Verdict(State.FAILED, "no image")}, 0)


def test_a_container_without_a_probe_must_keep_running() -> None:
    progress = Progress(0)
    assert progress.observe({"app": READY._replace(unprobed=("first",))}, 0)
    assert progress.observe({"app": READY._replace(unprobed=("second",))}, STABLE_S)
    assert not progress.observe({"app": READY._replace(unprobed=("second",))}, 2 * STABLE_S)


@pytest.mark.parametrize("is_same_file_system", [True, False])
def test_changes_of_shared_images_do_not_reach_the_original(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_same_file_system: bool
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EXDEV, "another file system")

    if not is_same_file_system:
        monkeypatch.setattr(os, "link", refuse)
    source, target = tmp_path / "user/cri/images", tmp_path / "test/cri/images"
    files = ("catalog.json", "build-cache/ab", "blobs/sha256/cd")
    for name in files:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text(name)
    share_images(tmp_path / "user", tmp_path / "test")
    assert [(target / name).read_text() for name in files] == [*files]
    (target / files[0]).write_text("changed")
    (target / files[1]).write_text("changed")
    (target / files[2]).unlink()
    assert [(source / name).read_text() for name in files] == [*files]


def test_a_client_that_was_imported_earlier_does_not_use_the_users_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    module = SimpleNamespace(KUBE_CONFIG_DEFAULT_LOCATION="production")
    monkeypatch.setitem(sys.modules, "kubernetes.config.kube_config", module)
    monkeypatch.setenv("KUBECONFIG", "production")
    monkeypatch.setenv("DOCKER_CONTEXT", "remote")
    with client_environment({"KUBECONFIG": "test", "DOCKER_CONTEXT": None}):
        assert module.KUBE_CONFIG_DEFAULT_LOCATION == os.environ["KUBECONFIG"] == "test"
        assert "DOCKER_CONTEXT" not in os.environ
    assert module.KUBE_CONFIG_DEFAULT_LOCATION == os.environ["KUBECONFIG"] == "production"
    assert os.environ["DOCKER_CONTEXT"] == "remote"


@pytest.mark.parametrize("containers", [True, False])
def test_docker_host_is_set_only_if_the_cluster_has_an_engine(
    monkeypatch: pytest.MonkeyPatch, containers: bool
) -> None:
    monkeypatch.setenv("DOCKER_HOST", "unix:///own/docker.sock")
    monkeypatch.setenv("DOCKER_CONTEXT", "own")
    with client_environment(TemporaryCluster(containers=containers).env):
        assert ("DOCKER_HOST" in os.environ) == containers and "DOCKER_CONTEXT" not in os.environ
        assert os.environ.get("DOCKER_HOST") != "unix:///own/docker.sock"
    assert os.environ["DOCKER_HOST"] == "unix:///own/docker.sock"


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_an_invalid_option_is_not_blamed_on_the_host() -> None:
    with pytest.raises(CtlError, match="invalid node spec") as raised, TemporaryCluster(node_specs=["cpu=many"]):
        pass
    assert "without containers" not in str(raised.value)


def test_the_plugin_and_the_helpers_load_little() -> None:
    program = """if True:
        import sys, pytest
        before = set(sys.modules)
        import knarr.pytest_plugin
        print(*sorted(set(sys.modules) - before))
        import knarr.ctl.testkit.cluster
        print(*sorted({"knarr.control.client", "knarr.protos", "grpc", "google"} & set(sys.modules)))
    """
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert output == "knarr knarr.pytest_plugin\n\n"


def test_a_path_that_the_working_directory_lacks_is_in_the_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("Dockerfile", "ci/Testfile", "k8s/kustomization.yaml", "own.yaml", "tests/own.yaml"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    monkeypatch.chdir(tmp_path / "tests")
    namespace = Namespace(SimpleNamespace(containers=True, kubernetes_version="", project_dir=tmp_path), "a")
    calls = []
    monkeypatch.setattr(
        namespace, "ctl", lambda *words, stdin=None: calls.append(words) or '{"kind":"A","metadata":{}}'
    )
    namespace.apply("k8s", "own.yaml", "http://localhost/a.yaml", wait=False)
    assert [call[1:3] for call in calls] == [
        ("-k", f"{tmp_path}/k8s"),
        ("-f", "own.yaml"),
        ("-f", "http://localhost/a.yaml"),
    ]
    namespace.build("a")
    namespace.build("a", dockerfile="ci/Testfile")
    assert [call[3:] for call in calls if call[0] == "image"] == [
        (str(tmp_path),),
        (f"--file={tmp_path}/ci/Testfile", str(tmp_path)),
    ]


def test_pytest_does_not_compile_knarr_again() -> None:
    assert isinstance(importlib.import_module("knarr.control.client").__loader__, SourceFileLoader)
