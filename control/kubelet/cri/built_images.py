"""Recognizes images that knarr's test kit has built. Pods use these images regardless of ``imagePullPolicy``.

On knarr's API server, a MutatingAdmissionPolicy changes the pods' pull policy. Kubernetes supports such policies only
from 1.36, so there the test kit lists the images in a ConfigMap (see ``knarr.ctl.testkit.pull_policy``).
"""

from knarr.control.api.pods.images import BUILT_LIST_NAME, LIST_NAMESPACE
from knarr.control.client import Client, errors
from knarr.protos.k8s.core_v1_pb2 import ConfigMap


async def is_built_by_test(client: Client, image: str) -> bool:
    """Return whether the test kit's ConfigMap lists the image as locally built."""
    # Only knarr's API server speaks gRPC, and there the admission policy has already changed the pod.
    if not client.is_http:
        return False
    try:
        built = await client.get(ConfigMap, BUILT_LIST_NAME, LIST_NAMESPACE)
    except errors.ApiError:  # not a test cluster; or the API server is down, which must not hold up a static pod
        return False
    return any(image in spellings.split() for spellings in built.data.values())
