"""A pod gets a private image only with credentials of its own, also when the image is on the node."""

import asyncio
import json
import shutil
import subprocess
import sys

import pytest
from support.kubelet_pods import FOREVER
from support.reservations import free_port

from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = [pytest.mark.root, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("kubelet")]


@pytest.fixture
def private_image(tmp_path, image_tar):
    """The name and the digest of an image in a registry that serves only the user me with the password pass:word."""
    if not shutil.which("skopeo"):
        pytest.skip("skopeo is not installed")
    address = f"127.0.0.1:{free_port()}"
    (tmp_path / "users").write_text("me:$2y$05$abcdefghijklmnopqrstuuDIEddBSuRWBBEY6g5zv60IAP5bSSfki\n")
    flags = [f"--root={tmp_path}/root", f"--listen={address}", f"--users={tmp_path}/users", "--log-level=error"]
    with subprocess.Popen([sys.executable, "-m", "knarr.cri_runtime.registry", *flags]) as registry:
        try:
            push = ["skopeo", "--insecure-policy", "copy", "-q", "--retry-times=6", f"--digestfile={tmp_path}/digest"]
            push += ["--dest-creds=me:pass:word", "--dest-tls-verify=false", f"docker-archive:{image_tar}"]
            subprocess.run([*push, f"docker://{address}/private:1"], check=True)
            yield f"{address}/private", (tmp_path / "digest").read_text()
        finally:
            registry.terminate()


async def test_a_private_image_on_the_node_needs_a_pull_secret(plane, manifest, private_image):
    if plane.runtime.name == "containerd":
        pytest.skip("does not apply: the test's containerd does not trust a registry without TLS")
    repository, digest = private_image
    for name, password in (("right", "pass:word"), ("wrong", "guess")):
        config = {"auths": {repository: {"username": "me", "password": password}}}
        data = {".dockerconfigjson": json.dumps(config).encode()}
        metadata = {"name": name, "namespace": "default"}
        await plane.client.create(core.Secret(metadata=metadata, type="kubernetes.io/dockerconfigjson", data=data))

    async def outcome(name, image, policy="IfNotPresent", secret=""):
        fields = {"image": image, "imagePullPolicy": policy}
        await plane.client.create(manifest(name, FOREVER, fields, imagePullSecrets=[{"name": secret}] * bool(secret)))

        async def state():
            states = [status.state for status in (await plane.pod(name)).status.containerStatuses]
            reason = states and ("Running" if states[0].HasField("running") else states[0].waiting.reason)
            return reason and reason != "ContainerCreating" and reason.replace("ImagePullBackOff", "ErrImagePull")

        return await plane.until(state)

    tag = f"{repository}:1"
    assert await outcome("owner", tag, secret="right") == "Running"
    await plane.restart_kubelet(*plane._kubelet_flags)
    assert await asyncio.gather(
        outcome("none", tag),
        outcome("wrong", tag, secret="wrong"),
        outcome("digest", f"{repository}@{digest}"),
        outcome("always", tag, "Always"),
        outcome("never", tag, "Never"),
        outcome("again", tag, "Never", secret="right"),
        outcome("local", manifest("any", FOREVER).spec.containers[0].image, "Never"),
    ) == [*["ErrImagePull"] * 4, "ErrImageNeverPull", "Running", "Running"]

    logins = plane.runtime.socket.parent / "kubelet/config.json"
    logins.write_text(json.dumps({"auths": {repository: {"username": "me", "password": "pass:word"}}}))
    try:
        assert await outcome("of-node", tag, "Always") == "Running"
    finally:
        logins.unlink()
