"""The lifecycle of a cluster: killed components, and stopping and starting the whole cluster."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

from knarr.ctl.local.state.settings_file import read_settings

COMPONENTS = ("store", "apiserver", "scheduler", "controllers", "kubelet", "cri_runtime", "proxy", "registry")


@pytest.mark.parametrize(
    "component",
    [pytest.param(name, marks=() if name in ("store", "cri_runtime") else pytest.mark.long) for name in COMPONENTS],
)
def test_up_restarts_only_the_killed_component(cluster: Any, component: str) -> None:
    before = {name: cluster.pid(name) for name in COMPONENTS}
    cluster.kill(component)
    text = cluster.up()
    after = {name: cluster.pid(name) for name in COMPONENTS}
    assert {name for name in COMPONENTS if after[name] != before[name]} == {component}
    assert f"{component} is up" in text
    assert cluster.run("status").returncode == 0


def test_a_killed_component_restarts_and_the_reason_is_reported(cluster: Any) -> None:
    assert "already up" in cluster.ctl("up", "--restart")
    before = {name: cluster.pid(name) for name in COMPONENTS}
    cluster.kill(*COMPONENTS)
    until(lambda: cluster.run("status").returncode == 0, "all are healthy again")
    assert not set(before.values()) & {cluster.pid(name) for name in COMPONENTS}
    assert cluster.ctl("status").count("was killed by signal 9 (SIGKILL)") == len(COMPONENTS)
    message = "scheduler was killed by signal 9 (SIGKILL), and was restarted"
    until(
        lambda: message in cluster.ctl("events", "--for=node/" + cluster.get("nodes")["items"][0]["metadata"]["name"]),
        message,
    )
    assert "already up" in cluster.ctl("up", "--no-restart")


def test_the_supervisor_may_be_killed_too(cluster: Any) -> None:
    before = {name: cluster.pid(name) for name in COMPONENTS}
    cluster.kill("supervisor")
    assert cluster.run("status").returncode == 1
    assert "already up" in cluster.up()
    assert {name: cluster.pid(name) for name in COMPONENTS} == before
    assert cluster.run("status").returncode == 0


def test_everything_killed_at_once_comes_back_with_its_pods(cluster: Any) -> None:
    sleep = "import signal; signal.signal(15, lambda *a: exit()); signal.pause()"
    cluster.ctl(
        "run", "keep", "--image=python:host", "--image-pull-policy=Never", "--command", "--", "python3", "-c", sleep
    )
    cluster.ctl("wait", "rc/keep", "--for=jsonpath={.status.readyReplicas}=1", "--timeout=60s")
    before = cluster.get("pods", "-l", "run=keep")["items"][0]
    cluster.kill(*COMPONENTS)
    cluster.up()
    after = cluster.get("pods", "-l", "run=keep")["items"][0]
    assert after["metadata"]["uid"] == before["metadata"]["uid"]
    assert after["status"]["containerStatuses"][0]["restartCount"] == 0
    container = before["status"]["containerStatuses"][0]["containerID"]
    assert after["status"]["containerStatuses"][0]["containerID"] == container
    cluster.ctl("wait", "rc/keep", "--for=jsonpath={.status.readyReplicas}=1", "--timeout=60s")


def test_objects_images_containers_and_volumes_survive_down_and_up(cluster: Any) -> None:
    cluster.ctl("create", "configmap", "kept", "--from-literal=a=b")
    args = ("python:host", "python3", "-c", "open('/data/file', 'w')")
    cluster.ctl("container", "run", "--name", "writer", "-v", "kept:/data", *args)
    job = ("--image=python:host", "--image-pull-policy=Never", "--restart=Never", "--command", "--", "python3", "-c")
    cluster.ctl("run", "finished", *job, "print('the result')")
    cluster.ctl("wait", "pod/finished", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s")
    settings = read_settings(cluster.layout)
    assert "the state is kept" in cluster.ctl("down")
    assert "nothing is running" in cluster.ctl("down")
    assert not Path("/sys/class/net", settings.bridge).exists()
    mounts = Path("/proc/self/mountinfo").read_text()
    assert str(cluster.state_dir) not in mounts
    assert (cluster.layout.volumes / "kept/_data/file").exists()
    assert not cluster.kubeconfig.exists()
    cluster.rest = True
    cluster.up()
    assert cluster.kubeconfig.exists()
    assert cluster.get("configmap", "kept")["data"] == {"a": "b"}
    assert "python" in cluster.ctl("image", "ls")
    assert "Exited (0)" in cluster.ctl("container", "ps", "-a", "--filter", "name=writer")
    cluster.ctl("container", "rm", "writer")
    cluster.ctl("wait", "rc/keep", "--for=jsonpath={.status.readyReplicas}=1", "--timeout=60s")
    cluster.ctl("delete", "rc", "keep")
    # A pod that has just started has no signal handler yet, and would outlast the next test.
    cluster.ctl("delete", "pods", "-l", "run=keep", "--now", "--ignore-not-found")
    until(lambda: not cluster.get("pods", "-l", "run=keep")["items"], "the pod to be deleted")
    assert cluster.ctl("logs", "finished") == "the result\n"
    cluster.ctl("delete", "pod", "finished")


def test_pruning_keeps_the_images_of_workloads_also_without_the_kubelet(cluster: Any, tmp_path: Path) -> None:
    def pruned() -> set[str]:
        cluster.ctl("image", "prune", "--all", "--force", "--filter", "label=pruned")
        return names - set(cluster.ctl("image", "ls", "--format", "{{.Repository}}").split())

    names = {"nightly", "weekly", "unused"}
    for name in names:
        (tmp_path / "Dockerfile").write_text(f"FROM python:host\nLABEL pruned={name}\n")
        cluster.ctl("image", "build", "--tag", name, str(tmp_path))
    for name in ("nightly", "weekly"):
        cluster.ctl("create", "cronjob", name, f"--image={name}", "--schedule=0 0 30 2 *")
    assert pruned() == {"unused"}
    cluster.ctl("delete", "cronjob", "weekly")
    assert pruned() == {"unused", "weekly"}
    cluster.kill("supervisor", "kubelet", "cri_runtime")
    assert pruned() == {"unused", "weekly"}
    cluster.up()
    cluster.ctl("delete", "cronjob", "nightly")


def test_down_removes_pods_whose_cluster_was_killed(cluster: Any) -> None:
    container = {
        "name": "orphan",
        "image": "python:host",
        "imagePullPolicy": "Never",
        "command": ["python3", "-c", "import signal; signal.pause()"],
        "volumeMounts": [{"name": "data", "mountPath": "/part", "subPath": "part"}],  # the kubelet's own mount
    }
    spec = {"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "orphan"}, "spec": spec}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(pod))
    cluster.ctl("wait", "pod/orphan", "--for=condition=Ready", "--timeout=60s")
    settings = read_settings(cluster.layout)
    cluster.kill(*COMPONENTS)
    assert "removed 1 pod" in cluster.ctl("down")
    assert not Path("/sys/class/net", settings.bridge).exists()
    assert str(cluster.state_dir) not in Path("/proc/self/mountinfo").read_text()
    routes = subprocess.run(["ip", "route", "show", "table", "local"], capture_output=True, text=True, check=True)
    assert settings.service_cidr not in routes.stdout
    assert not cluster.layout.run.exists()


def test_a_component_that_cannot_start_is_reported_with_its_log_and_the_rest_is_stopped(cluster: Any) -> None:
    cluster.ctl("down")
    wal = cluster.state_dir / "store"
    backup = wal.rename(cluster.state_dir / "store.kept")
    wal.write_text("in the way")
    try:
        result = cluster.run("up", f"--port-offset={cluster.port_offset}")
        assert result.returncode == 1
        assert "store exited with code 1" in result.stderr and "logs/store.log" in result.stderr
        assert cluster.run("status").stdout.count("Stopped") == 8
    finally:
        wal.unlink()
        backup.rename(wal)
