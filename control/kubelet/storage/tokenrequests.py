"""Requests tokens for a pod's service account from the API server."""

from knarr.control.client import Client, errors
from knarr.control.kubelet.authorizer_lag import when_authorized
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.authentication_v1_pb2 import BoundObjectReference, TokenRequest


async def request_token(client: Client, pod: core.Pod, audience: str, lifetime_s: int) -> TokenRequest:
    """Request a service account token that is bound to the pod.

    A lifetime of 0 selects the default. Raises ConfigError.
    """
    owner = BoundObjectReference(kind="Pod", apiVersion="v1", name=pod.metadata.name, uid=pod.metadata.uid)
    request = TokenRequest(spec={"boundObjectRef": owner, "audiences": [audience] if audience else []})
    if lifetime_s:
        request.spec.expirationSeconds = lifetime_s
    account = pod.spec.serviceAccountName or "default"
    try:
        return await when_authorized(lambda: client.create_token(pod.metadata.namespace, account, request))
    except errors.ApiError as err:
        raise ConfigError(f'cannot get a token for service account "{account}": {err.message}') from err
