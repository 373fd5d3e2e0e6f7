"""The confidential inputs of a storage driver: secrets, and tokens of the pod's service account."""

from control.client import Client, errors
from control.kubelet.csi.requests import token_text
from control.kubelet.env import ConfigError
from control.kubelet.tokenrequests import request_token
from protos.k8s import core_v1_pb2 as core
from protos.k8s.storage_v1_pb2 import CSIDriver


async def secret_of(client: Client, reference: tuple[str, str] | None) -> dict[str, str]:
    """The data of a secret, by (namespace, name). Raises ConfigError."""
    if reference is None:
        return {}
    namespace, name = reference
    try:
        secret = await client.get(core.Secret, name, namespace=namespace)
    except errors.NotFound as err:
        raise ConfigError(f"secret {namespace}/{name} for a storage driver not found") from err
    return {key: value.decode() for key, value in secret.data.items()}


async def tokens_of(client: Client, pod: core.Pod, driver: CSIDriver) -> dict[str, str]:
    """The tokens that the driver asks for (``tokenRequests``), as it gets them. Raises ConfigError."""
    tokens = {
        wish.audience: (await request_token(client, pod, wish.audience, wish.expirationSeconds)).status
        for wish in driver.spec.tokenRequests
    }
    return token_text(tokens)
