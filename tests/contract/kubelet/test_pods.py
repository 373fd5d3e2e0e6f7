"""Pods on a real runtime: start, isolation, logs, exec and stop."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest
from support.kubelet_pods import CALM, FOREVER, Manifest, log_is, log_of, pod_in_phase, run_in, waiting_pod

from knarr.control.api.codec import from_json
from knarr.control.api.pods.staticpods import MIRROR
from knarr.control.client import errors
from knarr.control.kubelet import worker
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.cri.pleg import Listener
from knarr.protos.k8s import core_v1_pb2 as core

# One worker runs all these tests: they share a control plane per runtime, and need exclusive use of the pod CIDRs.
pytestmark = [
    pytest.mark.root,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("kubelet"),
]


async def test_pod_runs_with_address_logs_and_exec_and_leaves_nothing(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(manifest("web", FOREVER))
    pod = await plane.until(lambda: plane.running("web"))
    assert pod.status.podIP.startswith("10.251.")
    assert pod.status.containerStatuses[0].containerID.startswith(f"{await runtime_name(plane)}://")
    assert pod.status.containerStatuses[0].restartCount == 0
    await plane.until(lambda: log_is(plane, "web", "started\n"))
    assert await run_in(plane, "web", ["sh", "-c", "echo out; echo err >&2; exit 3"]) == ("out\n", "err\n", 3)
    assert (await run_in(plane, "web", ["sh", "-c", "read x; echo $x"], stdin=b"hello\n"))[0] == "hello\n"
    if plane.runtime.name != "containerd":  # its WebSocket uses v4, which cannot signal the end of stdin
        assert (await run_in(plane, "web", ["cat"], stdin=b"hello"))[0] == "hello"
    await plane.client.delete(core.Pod, "web", namespace="default")
    await plane.until(plane.empty)


async def test_a_pod_has_its_cgroup_below_the_root_of_this_node(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(manifest("rooted", FOREVER))
    pod = await plane.until(lambda: plane.running("rooted"))
    path = Path(f"knarr_test_{os.getpid()}", "kubepods", "besteffort", f"pod{pod.metadata.uid}")
    assert any((hierarchy / path).is_dir() for hierarchy in cgroups.hierarchies())
    await plane.client.delete(core.Pod, "rooted", namespace="default")
    await plane.until(plane.empty)
    await plane.until(lambda: is_gone(path.parents[2]))


async def test_a_running_container_gets_new_limits(plane: Any, manifest: Manifest) -> None:
    limits = {"resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": "200m", "memory": "100Mi"}}}
    await plane.client.create(manifest("resized", FOREVER, limits))
    before = await plane.until(lambda: plane.running("resized"))
    change = {"resources": {"limits": {"cpu": "300m", "memory": "120Mi"}}}
    body = {"spec": {"containers": [{"name": before.spec.containers[0].name, **change}]}}
    await plane.client.patch(
        core.Pod, "resized", body, patch_type="strategic", namespace="default", subresource="resize"
    )
    after = await plane.until(lambda: _resized(plane, "resized", "300m"))
    one, other = before.status.containerStatuses[0], after.status.containerStatuses[0]
    assert (other.containerID, other.restartCount, other.resources.limits["memory"].string) == (
        one.containerID, 0, "120Mi",
    )  # fmt: skip
    assert not [condition for condition in after.status.conditions if condition.type.startswith("PodResize")]
    path = Path(f"knarr_test_{os.getpid()}", "kubepods", "burstable", f"pod{after.metadata.uid}")
    quotas = [
        file.read_text().split()[0]
        for hierarchy in cgroups.hierarchies()
        for name in ("cpu.max", "cpu.cfs_quota_us")
        for file in (hierarchy / path).glob(f"*/{name}")
    ]
    assert "30000" in quotas and "20000" not in quotas
    await plane.client.delete(core.Pod, "resized", namespace="default")
    await plane.until(plane.empty)


async def test_a_pod_sees_its_fully_qualified_name(plane: Any, manifest: Manifest) -> None:
    command = ["sh", "-c", "cat /proc/sys/kernel/hostname"]
    await plane.client.create(manifest("full", command, subdomain="db", setHostnameAsFQDN=True, restartPolicy="Never"))
    await plane.until(lambda: pod_in_phase(plane, "full", "Succeeded"))
    assert await log_of(plane, "full") == "full.db.default.svc.cluster.local\n"
    await plane.client.delete(core.Pod, "full", namespace="default")
    await plane.until(plane.empty)


async def _resized(plane: Any, name: str, cpu: str) -> core.Pod | None:
    pod: core.Pod = await plane.client.get(core.Pod, name, namespace="default")
    done = pod.status.containerStatuses[0].resources.limits["cpu"].string == cpu
    return (
        pod
        if done and not any(condition.type == "PodResizeInProgress" for condition in pod.status.conditions)
        else None
    )


async def is_gone(path: Path) -> bool:
    return not any((hierarchy / path).exists() for hierarchy in cgroups.hierarchies())


STATIC = """
apiVersion: v1
kind: Pod
metadata: {{name: steady}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {{name: main, image: "{image}", command: [sh, -c, "echo {word}; exec sleep 1000"]}}
"""


async def test_a_static_pod_runs_as_long_as_its_manifest_exists(
    plane: Any, manifest: Manifest, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    image = manifest("any", []).spec.containers[0].image
    caplog.set_level("INFO", "knarr.control.kubelet.staticpods")
    file = tmp_path / "steady.yaml"
    name = "steady-test-node"
    file.write_text(STATIC.format(image=image, word="one"))
    (tmp_path / "broken.yaml").write_text("kind: Pod\napiVersion: v1\nmetadata: {name: broken}\nspec: {}\n")
    await plane.restart_kubelet(*CALM, f"--pod-manifest-path={tmp_path}")
    pod = await plane.until(lambda: plane.running(name))
    assert pod.metadata.ownerReferences[0].kind == "Node" and pod.metadata.annotations[MIRROR]
    await plane.until(lambda: log_is(plane, name, "one\n"))
    container = pod.status.containerStatuses[0].containerID

    async def has_logged(word: str) -> bool:
        try:
            return await log_of(plane, name) == f"{word}\n"
        except errors.ApiError:  # the kubelet or the container starts
            return False

    async def is_mirrored_again() -> bool:
        current = await plane.running(name)
        return current is not None and current.metadata.uid != pod.metadata.uid

    await plane.client.delete(core.Pod, name, namespace="default")
    await plane.until(is_mirrored_again)
    await plane.restart_kubelet(*CALM, f"--pod-manifest-path={tmp_path}")
    await plane.until(lambda: has_logged("one"))
    assert (await plane.pod(name)).status.containerStatuses[0].containerID == container
    caplog.clear()
    file.write_text("kind: Po")  # partially written: the pod stays
    await plane.until(lambda: any(str(file) in vars(record).values() for record in caplog.records))
    assert "stopping static pod" not in caplog.text  # the scan that has rejected the file would have logged it
    assert await has_logged("one")
    file.write_text(STATIC.format(image=image, word="two"))
    await plane.until(lambda: has_logged("two"))
    file.unlink()
    await plane.until(plane.empty)


async def test_the_kubelet_stops_cleanly_while_it_finds_an_unknown_pod(
    plane: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_listing = asyncio.Event()

    async def relist(listener: Listener) -> None:
        """Report a pod after the kubelet's cancellation, like a list whose response arrives at the same time."""
        try:
            await asyncio.Event().wait()
        finally:
            listener._on_change("unknown")

    with monkeypatch.context() as patch:
        await plane.services["kubelet"].stop()
        patch.setattr(Listener, "_relist", relist)
        patch.setattr(Listener, "report_all", lambda _: is_listing.set())  # called once the API's pods are known
        plane.services["kubelet"].start()
        await plane.until(is_listing.is_set)
        kubelet = plane.services["kubelet"].task
        await plane.services["kubelet"].stop()
    assert kubelet.cancelled()


async def test_run_to_completion(plane: Any, manifest: Manifest) -> None:
    init = {"name": "init", "image": manifest("x", []).spec.containers[0].image, "command": ["sh", "-c", "echo before"]}
    await plane.client.create(manifest("job", ["sh", "-c", "exit 0"], restartPolicy="Never", initContainers=[init]))
    await plane.client.create(manifest("fail", ["sh", "-c", "exit 4"], restartPolicy="Never"))
    pod = await plane.until(lambda: pod_in_phase(plane, "job", "Succeeded"))
    assert pod.status.initContainerStatuses[0].state.terminated.reason == "Completed"
    pod = await plane.until(lambda: pod_in_phase(plane, "fail", "Failed"))
    assert pod.status.containerStatuses[0].state.terminated.exitCode == 4


async def test_environment_config_and_probes(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(
        from_json(
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": "c", "namespace": "default"},
                "data": {"k": "v"},
            }
        )
    )
    container = {
        "env": [
            {"name": "FROM_MAP", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "k"}}},
            {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": "BOTH", "value": "$(POD)-$(FROM_MAP)"},
        ],
        "volumeMounts": [{"name": "files", "mountPath": "/files"}],
        "readinessProbe": {"exec": {"command": ["cat", "/tmp/ready"]}, "periodSeconds": 1},
    }
    command = ["sh", "-c", "echo $BOTH; cat /files/k; echo; sleep 60"]
    await plane.client.create(
        manifest("env", command, container, volumes=[{"name": "files", "configMap": {"name": "c"}}])
    )
    await plane.until(lambda: pod_in_phase(plane, "env", "Running"))
    await plane.until(lambda: log_is(plane, "env", "env-v\nv\n"))
    assert await plane.running("env") is None
    await run_in(plane, "env", ["touch", "/tmp/ready"])
    await plane.until(lambda: plane.running("env"))
    await plane.client.delete(core.Pod, "env", namespace="default", grace_period_seconds=20)
    await run_in(plane, "env", ["rm", "/tmp/ready"])
    await plane.until(lambda: _is_unready(plane, "env"))  # while it terminates, Services may still route to it


async def _is_unready(plane: Any, name: str) -> bool:
    pod = await plane.client.get(core.Pod, name, namespace="default")
    return not pod.status.containerStatuses[0].ready and pod.status.containerStatuses[0].state.HasField("running")


async def test_post_start_and_pre_stop_hooks_run(plane: Any, manifest: Manifest, tmp_path: Any) -> None:
    tmp_path.chmod(0o777)
    hooks = {
        "postStart": {"exec": {"command": ["touch", "/out/started"]}},
        "preStop": {"exec": {"command": ["touch", "/out/stopping"]}},
    }
    container = {"lifecycle": hooks, "volumeMounts": [{"name": "out", "mountPath": "/out"}]}
    volumes = [{"name": "out", "hostPath": {"path": str(tmp_path)}}]
    await plane.client.create(manifest("hooked", FOREVER, container, volumes=volumes))
    await plane.until(lambda: plane.running("hooked"))
    await plane.until(lambda: is_there(tmp_path / "started"))
    assert not (tmp_path / "stopping").exists()
    await plane.client.delete(core.Pod, "hooked", namespace="default", grace_period_seconds=5)
    await plane.until(plane.empty)
    assert (tmp_path / "stopping").exists()


async def test_a_post_start_hook_delays_its_container_and_the_next(
    plane: Any, manifest: Manifest, tmp_path: Any
) -> None:
    tmp_path.chmod(0o777)
    script = "touch /out/waiting; until [ -e /out/go ]; do sleep 0.1; done; touch /out/done"
    mounts = [{"name": "out", "mountPath": "/out"}]
    container = {"lifecycle": {"postStart": {"exec": {"command": ["sh", "-c", script]}}}, "volumeMounts": mounts}
    pod = manifest("held", FOREVER, container, volumes=[{"name": "out", "hostPath": {"path": str(tmp_path)}}])
    command = ["sh", "-c", f"[ -e /out/done ] && touch /out/in-order; touch /out/next; {FOREVER[-1]}"]
    pod.spec.containers.add(name="next", image=pod.spec.containers[0].image, command=command, volumeMounts=mounts)
    await plane.client.create(pod)
    await plane.until(lambda: is_there(tmp_path / "waiting"))
    held = await plane.pod("held")
    assert held.status.phase == "Pending" and not any(status.ready for status in held.status.containerStatuses)
    (tmp_path / "go").touch()
    pod = await plane.until(lambda: plane.running("held"))
    assert [mount.name for mount in pod.status.containerStatuses[0].volumeMounts][:1] == ["out"]
    if plane.runtime.name != "containerd":  # it reports the user since 2.0
        assert pod.status.containerStatuses[0].user.linux.supplementalGroups == [0]
    await plane.until(lambda: is_there(tmp_path / "next"))
    assert (tmp_path / "in-order").exists()


async def test_a_failed_post_start_hook_is_shown_in_the_status(plane: Any, manifest: Manifest) -> None:
    container = {"lifecycle": {"postStart": {"exec": {"command": ["sh", "-c", "exit 7"]}}}}
    await plane.client.create(manifest("hooked", FOREVER, container, terminationGracePeriodSeconds=1))

    async def hook_errors() -> list[str]:
        states = [status.state.waiting for status in (await plane.pod("hooked")).status.containerStatuses]
        return [state.message for state in states if state.reason == "PostStartHookError"]

    (message,) = await plane.until(hook_errors)
    assert "exited with 7" in message


async def test_a_pod_whose_host_port_is_taken_is_rejected(plane: Any, manifest: Manifest) -> None:
    port = {"ports": [{"containerPort": 80, "hostPort": 8093}]}
    await plane.client.create(manifest("first", FOREVER, port))
    await plane.until(lambda: plane.running("first"))
    await plane.client.create(manifest("second", FOREVER, port, nodeName="test-node"))
    pod = await plane.until(lambda: pod_in_phase(plane, "second", "Failed"))
    assert pod.status.reason == "NodePorts"
    assert "Pod was rejected: Predicate NodePorts failed" in pod.status.message
    await plane.services["kubelet"].stop()
    await plane.client.create(manifest("a-third", FOREVER, port, nodeName="test-node"))
    plane.services["kubelet"].start()
    assert (await plane.until(lambda: pod_in_phase(plane, "a-third", "Failed"))).status.reason == "NodePorts"
    assert await plane.running("first")


async def test_the_log_tail_is_the_fallback_termination_message(plane: Any, manifest: Manifest) -> None:
    policy = {"terminationMessagePolicy": "FallbackToLogsOnError"}
    scripts = {"said": "echo x; exit 1", "wrote": "echo x; echo y > /dev/termination-log; exit 1", "did": "echo x"}
    for name, script in scripts.items():
        await plane.client.create(manifest(name, ["sh", "-c", script], policy, restartPolicy="Never"))
    for name, phase, message in (("said", "Failed", "x\n"), ("wrote", "Failed", "y\n"), ("did", "Succeeded", "")):
        pod = await plane.until(lambda name=name, phase=phase: pod_in_phase(plane, name, phase))
        assert pod.status.containerStatuses[0].state.terminated.message == message


async def test_a_missing_image_config_or_executable_is_reported(plane: Any, manifest: Manifest) -> None:
    await plane.client.create(manifest("never", FOREVER, {"image": "localhost/absent:1", "imagePullPolicy": "Never"}))
    await plane.client.create(manifest("noconf", FOREVER, {"envFrom": [{"configMapRef": {"name": "nope"}}]}))
    await plane.client.create(manifest("noprogram", ["/none"]))
    pod = await plane.until(lambda: waiting_pod(plane, "noprogram", "CrashLoopBackOff"))
    assert pod.status.containerStatuses[0].lastState.terminated.reason == "StartError"
    await plane.until(lambda: log_is(plane, "noprogram", ""))
    await plane.until(lambda: waiting_pod(plane, "never", "ErrImageNeverPull"))
    pod = await plane.until(lambda: waiting_pod(plane, "noconf", "CreateContainerConfigError"))
    assert 'configmap "nope" not found' in pod.status.containerStatuses[0].state.waiting.message
    await plane.client.create(core.ConfigMap(metadata={"name": "nope", "namespace": "default"}))
    await plane.until(lambda: plane.running("noconf"))


async def test_a_pod_stays_ready_during_an_image_change_unless_the_new_container_fails(
    plane: Any, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "REPLACEMENT_S", 600)

    async def set_image(image: str) -> core.Pod:
        patch = {"spec": {"containers": [{"name": "main", "image": image}]}}
        return await plane.client.patch(core.Pod, "changed", patch, namespace="default", patch_type="strategic")

    await plane.client.create(manifest("changed", FOREVER, {"imagePullPolicy": "Never"}))
    pod = await plane.until(lambda: plane.running("changed"))
    pod = await set_image(pod.status.containerStatuses[0].imageID)
    since = pod.metadata.resourceVersion
    async for event in plane.client.watch(core.Pod, "default", resource_version=since, allow_bookmarks=False):
        [status] = event.object.status.containerStatuses
        assert status.ready, status
        if status.restartCount == 1:
            break
    await set_image("localhost/absent:1")
    pod = await plane.until(lambda: waiting_pod(plane, "changed", "ErrImageNeverPull"))
    assert not pod.status.containerStatuses[0].ready


async def test_a_pod_that_the_node_cannot_run_is_rejected_with_the_reason(plane: Any, manifest: Manifest) -> None:
    unsafe = {"securityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": "77"}]}}
    huge = {"resources": {"requests": {"cpu": "1000000000000"}}}
    for container, spec, reason in (
        ({}, unsafe, "SysctlForbidden"),
        ({}, {"os": {"name": "windows"}}, "PodOSNotSupported"),
        (huge, {}, "OutOfcpu"),
    ):
        await plane.client.create(manifest(reason.lower(), FOREVER, container, nodeName="test-node", **spec))
        pod = await plane.until(lambda reason=reason: pod_in_phase(plane, reason.lower(), "Failed"))
        assert pod.status.reason == reason and pod.status.message.startswith("Pod was rejected: ")
    await plane.restart_kubelet(*CALM, "--allowed-unsafe-sysctls=net.core.*")
    await plane.client.create(
        manifest("allowed", ["cat", "/proc/sys/net/core/somaxconn"], restartPolicy="Never", **unsafe)
    )
    await plane.until(lambda: pod_in_phase(plane, "allowed", "Succeeded"))
    assert await log_of(plane, "allowed") == "77\n"


async def test_a_users_pod_on_the_host_network_has_its_aliases_and_streams(plane: Any, manifest: Manifest) -> None:
    spec = {"hostAliases": [{"ip": "192.0.2.4", "hostnames": ["db.internal"]}], "securityContext": {"runAsUser": 1000}}
    command = ["sh", "-c", "cat /etc/hosts > /dev/stdout && : > /dev/stderr"]
    await plane.client.create(manifest("aliases", command, hostNetwork=True, restartPolicy="Never", **spec))
    pod = await plane.until(lambda: pod_in_phase(plane, "aliases", "Succeeded"))
    hosts = await log_of(plane, "aliases")
    assert Path("/etc/hosts").read_text().strip() in hosts and hosts.endswith("192.0.2.4\tdb.internal\n")
    assert {condition.observedGeneration for condition in pod.status.conditions} == {pod.metadata.generation} == {1}


async def runtime_name(plane: Any) -> str:
    from knarr.control.kubelet.cri.runtime import Runtime

    runtime = Runtime(plane.runtime.endpoint)
    try:
        return (await runtime.version()).runtime_name
    finally:
        await runtime.aclose()


async def is_there(path: Any) -> bool:
    return bool(path.exists())


async def test_a_rule_restarts_the_pod_with_its_env_file_and_hostname(plane: Any, manifest: Manifest) -> None:
    mounts = {"volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    script = """if [ -e /v/env ]; then echo "RUN='second'"; else echo "RUN='first'"; fi > /v/new; cat /v/new > /v/env"""
    init = {"name": "init", "image": manifest("x", []).spec.containers[0].image, "command": ["sh", "-c", script]}
    container = {
        "env": [{"name": "RUN", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "RUN"}}}],
        "restartPolicy": "Never",
        "restartPolicyRules": [{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}],
    }
    command = ["sh", "-c", "[ $RUN = second ] || exit 42; cat /proc/sys/kernel/hostname /etc/hosts"]
    spec = {"initContainers": [init | mounts], "volumes": [{"name": "v"}], "subdomain": "db"}
    await plane.client.create(manifest("again", command, container, hostnameOverride="other.ex.test", **spec))
    pod = await plane.until(lambda: pod_in_phase(plane, "again", "Succeeded"))
    assert [status.restartCount for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses)] == [
        1,
        1,
    ]
    lines = (await log_of(plane, "again")).splitlines()
    assert (lines[0], lines[-1]) == ("other.ex.test", f"{pod.status.podIP}\tother.ex.test")


async def test_pod_level_limits_are_shared_and_can_be_resized(plane: Any, manifest: Manifest) -> None:
    """Each container alone stays below the limit. On containerd they only inherit it."""
    grow = "x=.; for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do x=$x$x; done"  # 1 MiB
    fill = f"{grow}; i=0; while [ $i -lt 24 ]; do eval v$i=\\$x; i=$((i+1)); done; echo full; sleep 1000; true"
    web = manifest(
        "shared", ["sh", "-c", fill], restartPolicy="Never", resources={"limits": {"cpu": "1", "memory": "48Mi"}}
    )
    await plane.client.create(web)
    pod = await plane.until(lambda: plane.running("shared"))
    await plane.until(lambda: log_is(plane, "shared", "full\n"))
    is_shared = plane.runtime.name != "containerd"
    path = Path(f"knarr_test_{os.getpid()}", "kubepods", f"pod{pod.metadata.uid}")

    def values(*names: str) -> set[str]:
        place = "" if is_shared else pod.status.containerStatuses[0].containerID.rpartition("/")[2]
        files = (hierarchy / path / place / name for hierarchy in cgroups.hierarchies() for name in names)
        return {file.read_text().split()[0] for file in files if file.exists()}

    async def is_resized(cpu: str) -> bool:
        return bool((await plane.pod("shared")).status.resources.limits["cpu"].string == cpu)

    for cpu, quota, mebibytes in (("500m", "50000", 64), ("900m", "90000", 48)):
        amounts = {"cpu": cpu, "memory": f"{mebibytes}Mi"}
        body = {"spec": {"resources": {"requests": amounts, "limits": amounts}}}
        await plane.client.patch(core.Pod, "shared", body, namespace="default", subresource="resize")
        await plane.until(lambda cpu=cpu: is_resized(cpu))
        assert values("cpu.max", "cpu.cfs_quota_us") == {quota}
        assert values("memory.max", "memory.limit_in_bytes") == {str(mebibytes << 20)}

    async def is_killed() -> bool:
        status = (await plane.pod("shared")).status
        reported = (*status.containerStatuses, *status.ephemeralContainerStatuses)
        return any(entry.state.terminated.reason == "OOMKilled" for entry in reported)

    if is_shared:
        second = {"name": "second", "image": web.spec.containers[0].image, "command": ["sh", "-c", fill]}
        body = {"spec": {"ephemeralContainers": [second]}}
        await plane.client.patch(core.Pod, "shared", body, namespace="default", subresource="ephemeralcontainers")
        await plane.until(is_killed)
