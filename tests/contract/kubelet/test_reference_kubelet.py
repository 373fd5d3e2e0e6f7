"""Generated pods have the same outcome on knarr's kubelet and on Kubernetes'. ``support/pod_twin`` has the method.

The long test takes ``KNARR_TEST_SEED``, and ``KNARR_TEST_PODS``: how many pods, or the names of some, comma-separated.
With ``KNARR_TEST_MANIFESTS``, a directory of rendered charts, it takes their pods instead.
"""

import asyncio
import os
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio
from support import kubelet_runtimes
from support.pod_twin import charts, generator, reference
from support.pod_twin.cases import IMAGE, Case
from support.pod_twin.comparison import Comparison, Side, describe
from support.reservations import free_port
from support.seeds import chosen_seed

from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("kubelet", "busybox"),
    pytest.mark.parametrize("runtime", ["cri_runtime"], indirect=True),
    pytest.mark.timeout(0),
]


@pytest.fixture(scope="module")
def has_tokens():
    return True


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def comparison(shared_plane):
    plane = shared_plane
    directory = shared_plane.runtime.socket.parent
    port = free_port()
    resolv_conf = directory / "resolv.conf"
    resolv_conf.write_text("nameserver 192.0.2.53\nsearch host.test\noptions timeout:1\n")
    images = reference.write_images(directory)
    for image in images:
        await kubelet_runtimes.load(plane.runtime, image)
    flags = [
        "--eviction-hard=", "--image-gc-high-threshold=100", f"--listen=127.0.0.1:{port}",
        f"--cluster-dns={reference.CLUSTER_DNS}", f"--resolv-conf={resolv_conf}",
    ]  # fmt: skip
    await plane.restart_kubelet(*flags)

    async def is_ready():
        kubelet.check()
        node = await plane.client.get(core.Node, reference.NODE)
        return any(condition.type == "Ready" and condition.status == "True" for condition in node.status.conditions)

    async def restart():
        await kubelet.stop()
        kubelet.start()
        await plane.restart_kubelet(*flags)

    async with (
        reference.reference_node(directory / "ref", plane.server, images, resolv_conf) as kubelet,
        aiohttp.ClientSession() as session,
    ):
        await plane.until(is_ready)
        sides = Side("ours", "test-node", f"http://127.0.0.1:{port}"), Side("real", reference.NODE, kubelet.url)
        version = (await plane.client.get(core.Node, reference.NODE)).status.nodeInfo.kubeletVersion
        yield Comparison(session, plane.server, sides, restart, directory / "host", version)


@pytest.mark.parametrize("count", [4, pytest.param(12, marks=pytest.mark.long)])
async def test_generated_pods(comparison, count):
    found = await comparison.run(generator.generate(seed=1, count=count), at_once=count, attempts=4)
    assert not found, describe(found)


async def test_a_container_that_exits_with_0_after_a_failed_probe(comparison):
    """Only the first instance fails its probe."""
    script = "trap 'exit 0' TERM; [ ! -e /state/ran ] || : >/state/well; : >/state/ran; sleep 9999 & wait"
    probe = {"exec": {"command": ["sh", "-c", "[ -e /state/well ]"]}, "initialDelaySeconds": 1, "periodSeconds": 1}
    container = {"name": "web", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    container |= {"livenessProbe": probe, "volumeMounts": [{"name": "state", "mountPath": "/state"}]}
    spec = {"restartPolicy": "OnFailure", "containers": [container], "volumes": [{"name": "state", "emptyDir": {}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": spec}
    found = await comparison.run([Case("graceful", pod)], at_once=1, attempts=4)
    assert not found, describe(found)


@pytest.mark.long
async def test_many_pods(comparison):
    selection = os.environ.get("KNARR_TEST_PODS", "200")
    if manifests := os.environ.get("KNARR_TEST_MANIFESTS"):
        cases = await asyncio.to_thread(charts.read_cases, Path(manifests))
    else:
        cases = generator.generate(chosen_seed(2), 1000)
    cases = cases[: int(selection)] if selection.isdigit() else [c for c in cases if c.name in selection.split(",")]
    found = await comparison.run(cases, at_once=25, attempts=4)
    print(f"Kubernetes' own result varies for: {comparison.excused}")
    print(f"Ended at a deliberate difference: {sorted(comparison.diverged)}")
    print(f"{len(found)} of {len(cases)} pods differ.\n{describe(found)}")
    assert len(found) <= len(cases) // 100
