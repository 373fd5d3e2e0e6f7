"""Reports what a container was created from, for ``ctl why``: its image, its variables and its files."""

import asyncio
import json
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.decisions.state import Container
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import node_pb2 as pb
from knarr.protos.knarr import pods_pb2


async def inspect(runtime: Runtime, pod: core.Pod, container: Container, with_files: bool) -> pb.InspectResponse:
    """Return details of a container's image, environment variables and files. Raises RuntimeCallError."""
    spec = next((c for c in (*pod.spec.containers, *pod.spec.initContainers) if c.name == container.name), None)
    response = pb.InspectResponse(user_ids=PRIVILEGES.uids if PRIVILEGES.is_confined else 0)
    if spec is None:
        return response
    reported = await runtime.call(
        "ContainerStatus", cri.ContainerStatusRequest(container_id=container.id, verbose=True)
    )
    status = reported.status
    info = json.loads(reported.info.get("info", "{}"))
    if with_files:
        request = pods_pb2.InspectContainerRequest(container_id=container.id, with_diagnosis=True)
        with suppress(RuntimeCallError):  # only knarr's runtime has this rpc
            if facts := json.loads((await runtime.call("InspectContainer", request)).diagnosis or "{}"):
                response.MergeFrom(pb.InspectResponse(has_files=True, **facts))
    if status.image_id and status.image.user_specified_image in ("", spec.image):
        current = (await runtime.call("ImageStatus", cri.ImageStatusRequest(image={"image": spec.image}))).image
        response.is_image_replaced = bool(current.id) and status.image_id not in (current.id, *current.repo_digests)
    process = (info.get("spec") or info.get("runtimeSpec") or {}).get("process", {})  # knarr's runtime, or containerd
    for name, _, value in (pair.encode(errors="surrogateescape").partition(b"=") for pair in process.get("env", ())):
        response.env_digests[name.decode(errors="replace")] = sha256(value).digest()
    response.file_digests.update(await asyncio.to_thread(_file_digests, pod, spec, status.mounts))
    return response


def _file_digests(pod: core.Pod, spec: core.Container, mounts: Iterable[cri.Mount]) -> dict[str, bytes]:
    sources = {volume.name: volume.volumeSource for volume in pod.spec.volumes}
    volumes = {name for name, source in sources.items() if source.HasField("configMap") or source.HasField("secret")}
    paths = {mount.mountPath for mount in spec.volumeMounts if mount.subPath and mount.name in volumes}
    digests = {}
    for mount in mounts:
        if mount.container_path in paths:
            with suppress(OSError):  # it is a directory, or the pod is gone
                digests[mount.container_path] = sha256(Path(mount.host_path).read_bytes()).digest()
    return digests
