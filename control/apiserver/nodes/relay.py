"""Relay logs, exec, attach and port-forward to the kubelet of the pod's node, over mutual TLS."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from functools import partial
from typing import Any

from knarr.control.api import errors
from knarr.control.api.cluster.nodes import HOLLOW, runs_knarr_kubelet
from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.kubelets import GrpcKubelet, HttpKubelet, Kubelet
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.relay import deliver
from knarr.network.cluster_addresses import addresses
from knarr.protos.k8s.core_v1_pb2 import Node, Pod
from knarr.protos.knarr import stream_pb2 as stream
from knarr.protos.knarr.insight_pb2 import Span
from knarr.rpc.tls import TLS, Reloading

PODS = by_name("pods")
NODES = by_name("nodes")
SPANS_S = 0.5
"""The timeout, in seconds, for fetching a kubelet's recent container runtime calls."""
SHUTTING_DOWN = "the API server that relayed this stream is stopping: run the command again to use another one"
"""The error message for open streams at shutdown. Streams cannot fail over, because their input cannot be replayed."""
ADDRESS_TYPES = ("InternalIP", "Hostname", "ExternalIP")


class NodeRelay:
    """Persistent connections to kubelets, one per address. ``aclose`` closes them."""

    def __init__(self, registry: Registry, tls: TLS | None) -> None:
        self._registry = registry
        self._tls = tls
        self._kubelets: dict[tuple[str, bool], Kubelet] = {}
        self._context: Reloading[ssl.SSLContext] | None = None
        self._is_closed = False

    async def aclose(self) -> None:
        """Close all kubelet connections, which also ends their streams."""
        self._is_closed = True
        for kubelet in self._kubelets.values():
            await kubelet.aclose()

    async def log(self, request: stream.LogRequest) -> AsyncGenerator[stream.LogChunk]:
        """Stream a container's log."""
        target = request.target
        pod, kubelet = await self._resolve(target.namespace, target.pod)
        target.container = container_of(pod, target.container)
        async with aclosing(self._with_context(pod, kubelet.log(request))) as chunks:
            async for chunk in chunks:
                yield chunk

    async def exec(
        self, first: stream.ExecRequest, rest: AsyncIterator[stream.ExecRequest]
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Run a command in a container, streaming its input and output."""
        async with aclosing(self._interactive(lambda kubelet: kubelet.exec, first, rest)) as messages:
            async for message in messages:
                yield message

    async def attach(
        self, first: stream.AttachRequest, rest: AsyncIterator[stream.AttachRequest]
    ) -> AsyncGenerator[stream.StreamResponse]:
        """Attach to a container's main process, streaming its input and output."""
        async with aclosing(self._interactive(lambda kubelet: kubelet.attach, first, rest)) as messages:
            async for message in messages:
                yield message

    async def port_forward(
        self, first: stream.PortForwardRequest, rest: AsyncIterator[stream.PortForwardRequest]
    ) -> AsyncGenerator[stream.PortForwardResponse]:
        """Forward one TCP connection to a pod."""
        pod, kubelet = await self._resolve(first.start.namespace, first.start.pod)
        async with aclosing(self._with_context(pod, kubelet.port_forward(first, rest))) as messages:
            async for message in messages:
                yield message

    async def spans(self, node: Node, uid: str) -> Sequence[Span]:
        """Return a kubelet's recent container runtime calls for a pod. Raises ApiError."""
        return await self.kubelet_of(node).spans(uid, SPANS_S)

    async def check(self, namespace: str, name: str, container: str) -> None:
        """Check that the pod, its node and the container exist before a stream is opened. Raises ApiError."""
        pod, _ = await self._resolve(namespace, name)
        container_of(pod, container)

    async def _interactive(
        self,
        method: Callable[[Kubelet], Any],
        first: stream.ExecRequest | stream.AttachRequest,
        rest: AsyncIterator[stream.ExecRequest | stream.AttachRequest],
    ) -> AsyncGenerator[stream.StreamResponse]:
        async def relay(requests: AsyncIterator[Any]) -> AsyncGenerator[stream.StreamResponse]:
            target = first.start.target
            pod, kubelet = await self._resolve(target.namespace, target.pod)
            target.container = container_of(pod, target.container)
            async with aclosing(self._with_context(pod, method(kubelet)(first, requests))) as messages:
                async for message in messages:
                    yield message

        async with aclosing(deliver(relay, first, rest)) as messages:
            async for message in messages:
                yield message

    async def _resolve(self, namespace: str, name: str) -> tuple[Pod, Kubelet]:
        """The pod and its kubelet. Raises NotFound, BadRequest, Unavailable."""
        pod, node = await self.pod_and_node(namespace, name)
        return pod, self.kubelet_of(node)

    async def pod_and_node(self, namespace: str, name: str) -> tuple[Pod, Node]:
        """A pod and its node. Raises NotFound, BadRequest."""
        pod: Pod = await self._registry.get(PODS, namespace, name)
        if not pod.spec.nodeName:
            raise errors.BadRequest(f"pod {namespace}/{name} is not on a node yet: wait until it is scheduled")
        return pod, await self._registry.get(NODES, "", pod.spec.nodeName)

    async def _with_context[MessageT: MessageLike](
        self, pod: Pod, messages: AsyncGenerator[MessageT]
    ) -> AsyncGenerator[MessageT]:
        """Yield the responses of a kubelet, and add the pod and the node to its errors."""
        try:
            async with aclosing(messages):
                with _error_context(pod):
                    async for message in messages:
                        yield message
        # grpc raises CancelledError when its channel is closed
        except (errors.ApiError, asyncio.CancelledError) as err:
            task = asyncio.current_task()
            if self._is_closed and task is not None and not task.cancelling():
                raise _stopping_error() from err
            raise

    def kubelet_of(self, node: Node) -> Kubelet:
        """Return a client for a node's kubelet. Raises Unavailable if the address is unknown or the relay is closed."""
        if self._is_closed:
            raise _stopping_error()
        key = kubelet_address(node), runs_knarr_kubelet(node)
        if key not in self._kubelets:
            self._kubelets[key] = (GrpcKubelet if key[1] else HttpKubelet)(key[0], self._tls)
        return self._kubelets[key]

    def http_of(self, node: Node) -> tuple[str, ssl.SSLContext | None]:
        """Return the URL of a kubelet's HTTP API and the TLS context to use. Raises Unavailable."""
        if self._tls is None:
            return f"http://{kubelet_address(node)}", None
        self._context = self._context or Reloading(self._tls, partial(self._tls.client_context, ["http/1.1"]))
        return f"https://{kubelet_address(node)}", self._context.current()


def kubelet_address(node: Node) -> str:
    """Return the ``host:port`` of a node's kubelet.

    Raises Unavailable if the node has not reported an address, and BadRequest for a simulated (hollow) node.
    """
    if HOLLOW in node.metadata.labels:
        raise errors.BadRequest(f"node {node.metadata.name} is hollow: its pods have no containers, logs or ports")
    port = node.status.daemonEndpoints.kubeletEndpoint.Port
    for type_ in ADDRESS_TYPES:
        for address in node.status.addresses:
            if address.type == type_ and port:
                try:
                    host, port = addresses().locate(address.address, port)
                except OSError as err:
                    raise errors.Unavailable(f"the kubelet is not responding: {err}") from err
                return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    raise errors.Unavailable(f"node {node.metadata.name} has not reported the address of its kubelet: is it running?")


def container_of(pod: Pod, name: str) -> str:
    """Validate and return a container name. Raises BadRequest if the pod has no such container.

    An empty ``name`` selects the pod's default container, or else its first container.
    """
    names = [container.name for container in [*pod.spec.containers, *pod.spec.initContainers]]
    names += [added.ephemeralContainerCommon.name for added in pod.spec.ephemeralContainers]
    selected = name or pod.metadata.annotations.get("kubectl.kubernetes.io/default-container") or names[0]
    if selected not in names:
        raise errors.BadRequest(
            f"container {selected} is not valid for pod {pod.metadata.name}: choose one of {', '.join(names)}"
        )
    return selected


@contextmanager
def _error_context(pod: Pod) -> Iterator[None]:
    try:
        yield
    except errors.ApiError as err:
        where = f"pod {pod.metadata.namespace}/{pod.metadata.name} on node {pod.spec.nodeName}"
        raise type(err)(f"{where}: {err.message}") from err


def _stopping_error() -> errors.Unavailable:
    cause = errors.Cause(errors.RELAY_STOPPING, SHUTTING_DOWN)
    return errors.Unavailable(SHUTTING_DOWN, errors.Details(causes=(cause,)))
