"""The API server's entry point (``python -m knarr.control apiserver``)."""

import argparse
import asyncio
import contextlib
import gc
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import replace
from functools import partial
from ipaddress import ip_address

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api import errors
from knarr.control.api.admission.normalization import FEATURE_GATES
from knarr.control.apiserver.auth.authorization import authorize_path
from knarr.control.apiserver.auth.issuer import read_issuer
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.background.bootstrap import bootstrap
from knarr.control.apiserver.background.crd_finalizer import run_definition_lifecycle
from knarr.control.apiserver.background.endpoint_reconciler import EndpointReconciler
from knarr.control.apiserver.background.flow_schema_status import run_flow_status
from knarr.control.apiserver.background.namespace_defaults import run_namespace_defaults
from knarr.control.apiserver.background.namespace_deletion import run_namespace_lifecycle
from knarr.control.apiserver.background.policy_status import run_policy_status
from knarr.control.apiserver.background.quotas import run_quota_counting
from knarr.control.apiserver.background.role_aggregation import run_role_aggregation
from knarr.control.apiserver.background.service_cidrs import run_ranges
from knarr.control.apiserver.background.serving_bundle import run_serving_bundle
from knarr.control.apiserver.background.token_secrets import run_token_secrets
from knarr.control.apiserver.background.trace_export import run_export
from knarr.control.apiserver.background.unsupported_events import run_unsupported_events
from knarr.control.apiserver.identity import user_of_der
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.nodes.usage import Usage
from knarr.control.apiserver.objects.event_leases import EventLeases
from knarr.control.apiserver.objects.pods import mark_and_remove
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.service_allocator import Allocator
from knarr.control.apiserver.objects.versions import VersionedRegistry
from knarr.control.apiserver.options import BUNDLE_PUBLISHER, Options, options_of
from knarr.control.apiserver.options import add_arguments as add_arguments
from knarr.control.apiserver.requests.flow_control import Fairness
from knarr.control.apiserver.requests.metrics import write_objects
from knarr.control.apiserver.rpc.decorators import SERVICE
from knarr.control.apiserver.rpc.service import Cluster
from knarr.control.apiserver.rpc.store_status import StoreStatus
from knarr.control.apiserver.store.compaction import INTERVAL_S, run_compaction
from knarr.control.apiserver.store.conversion import ConvertingStorage
from knarr.control.apiserver.store.encryption import read_encryptor
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import NO_ENCRYPTION
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.control.apiserver.ui.host import Host
from knarr.control.apiserver.ui.server import Authenticate, WebUI
from knarr.processes.metrics import Text
from knarr.protos.etcd.rpc_pb2_grpc import add_MaintenanceServicer_to_server
from knarr.protos.knarr.cluster_pb2_grpc import add_ClusterServicer_to_server
from knarr.raftstore.client import Client
from knarr.raftstore.client import errors as etcd_errors
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.metrics_server import render_page as page_of
from knarr.rpc.serving import TLS, running
from knarr.rpc.tls import Reloading
lazy from knarr.control.apiserver.rest.connections import serving
lazy from knarr.control.apiserver.rest.gateway import Gateway

log = logging.getLogger(__name__)

RETRY_S = 0.5


async def serve(args: argparse.Namespace) -> None:
    """Run the API server with the parsed command-line flags until canceled."""
    gc.freeze()  # a full collection pauses all requests, so exclude the modules from it
    gc.set_threshold(10_000)  # the objects of most requests are freed before a collection looks at them
    await serve_options(options_of(args))


async def serve_options(options: Options, ready: asyncio.Event | None = None) -> None:
    """Run the API server until canceled, and set ``ready`` once it accepts requests.

    Raises OSError if the server cannot listen on its address.
    """
    async with apiserver(options) as registry:
        relay = NodeRelay(registry, options.kubelet_tls)
        registry.measure = Usage(registry.feed, relay).objects
        registry.spans = relay.spans
        registry.kubelet_of = relay.kubelet_of

        async def describe(text: Text) -> None:
            registry.auditor.requests.write(text)
            if registry.auditor.fairness is not None:
                registry.auditor.fairness.write(text)
            write_objects(text, registry.feed)

        registry.metrics = partial(page_of, describe)
        server = metrics_server(describe, partial(_metrics_denial, registry.feed))
        gateway = _gateway(options, registry, relay)
        own_name = f"{socket.gethostname()}/{options.listen}"
        host = Host(options.ui_engine_socket, options.forwarded_ports_file)
        page = WebUI(options.ui_listen, gateway, registry.store, own_name, host) if options.ui_listen else None
        add_ClusterServicer_to_server(Cluster(registry, relay, page), server)
        add_MaintenanceServicer_to_server(StoreStatus(registry, options.store_apart), server)
        insecure = [options.insecure_listen] if options.insecure_listen else []
        async with (
            running(server, filter(None, options.listen.split(",")), options.tls, [SERVICE], insecure),
            _rest(options, registry, relay),
        ):
            log.info("serving", extra={"listen": options.listen, "rest": options.rest_listen or "off"})
            if ready is not None:
                ready.set()
            try:
                if page is not None:
                    await page.resume()
                await asyncio.Event().wait()
            finally:
                await registry.leave()  # before the connections are closed
                registry.feed.close()
                if page is not None:
                    await page.aclose()
                await relay.aclose()


def _metrics_denial(feed: Feed, certificate: bytes) -> str:
    """Return why a client may not read /metrics on the gRPC port, or an empty string if access is allowed."""
    try:
        authorize_path(require_not_revoked(user_of_der(certificate), feed), "get", "/metrics", feed)
    except errors.ApiError as err:
        return err.message
    return ""


@contextlib.asynccontextmanager
async def _rest(options: Options, registry: Registry, relay: NodeRelay) -> AsyncIterator[None]:
    """Serve the HTTP API if ``rest_listen`` is set."""
    if not options.rest_listen:
        yield
        return
    tls = _server_context(options.tls) if options.tls else None
    async with serving(Gateway(registry, relay, options.kubelet_tls).application(), options.rest_listen, tls):
        yield


def _gateway(options: Options, registry: Registry, relay: NodeRelay) -> Callable[[Authenticate], Gateway]:
    """A factory for the web UI's HTTP API. It imports aiohttp only when called."""

    def create(authenticate: Authenticate) -> Gateway:
        return Gateway(registry, relay, options.kubelet_tls, authenticate)

    return create


def _server_context(tls: TLS) -> ssl.SSLContext:
    """Create the HTTP API's TLS context. Client certificates are optional, because clients may use tokens."""
    context = replace(tls, mutual=True, tokens=True).server_credentials()
    context.set_alpn_protocols(["http/1.1"])
    return context


@contextlib.asynccontextmanager
async def apiserver(options: Options) -> AsyncIterator[Registry]:
    """Connect to the store, start the background tasks, create the initial objects, and yield the Registry.

    This waits until the store is available. Leaving the block cancels the tasks and closes the connection.
    """
    allocator = Allocator(options.service_cidr, node_ports=options.node_ports)
    signer = read_issuer(options.signing_key, options.issuer, options.audiences) if options.signing_key else None
    encryptor = read_encryptor(options.encryption) if options.encryption else NO_ENCRYPTION
    store = Client(options.store_endpoints, options.store_tls, namespace=options.store_prefix.encode())
    async with store as etcd, TaskGroup() as tasks:
        feed = Feed(etcd, encryptor)
        webhook_client = WebhookClient(feed)
        storage = ConvertingStorage(etcd, encryptor, webhook_client)
        counts_quotas = "resourcequota" in options.controllers
        registry = VersionedRegistry(
            storage, feed, allocator, EventLeases(storage), signer, options.admission_plugins, counts_quotas
        )
        registry.pod_ranges.are_exclusive = not options.is_standalone
        if options.is_standalone:
            registry.removals["Pod"] = mark_and_remove
            registry.admission.disabled_gates = frozenset(FEATURE_GATES) - options.enabled_gates
        registry.store = etcd
        registry.client_ca = options.tls.ca if options.tls else None
        registry.auditor = options.auditor
        registry.retention_s = max(options.retention.history_s, INTERVAL_S)
        registry.auditor.fairness = Fairness(feed, options.seats) if options.seats else None
        tasks.create_task(feed.run(), name="feed")
        tasks.create_task(run_definition_lifecycle(registry), name="definitions")
        tasks.create_task(run_unsupported_events(registry), name="unsupported fields")
        tasks.create_task(storage.journal.run(), name="journal")
        tasks.create_task(run_compaction(etcd, journal=storage.journal, retention=options.retention), name="compaction")
        await feed.ready.wait()
        if registry.auditor.fairness is not None:
            tasks.create_task(run_flow_status(registry, registry.auditor.fairness), name="flows")
        for name, run in _controllers(options, registry).items():
            if name in options.controllers:
                tasks.create_task(run(), name=name)
        tasks.create_task(run_ranges(registry), name="ranges")
        if options.collector:
            tasks.create_task(run_export(registry, options.collector), name="traces")
        reconciler = EndpointReconciler(etcd, registry, advertised_address(options.rest_listen))
        registry.leave = reconciler.leave
        await _bootstrap_with_retry(registry, options, reconciler)
        tasks.create_task(reconciler.run(), name="presence")
        try:
            yield registry
        finally:
            await reconciler.leave()
            tasks.cancel()
            await registry.admission.webhooks.aclose()
            await webhook_client.aclose()


def _controllers(options: Options, registry: Registry) -> dict[str, Callable[[], Coroutine[None, None, None]]]:
    """Return the controllers that the server can run with these options, by name."""
    controllers: dict[str, Callable[[], Coroutine[None, None, None]]] = {
        "clusterrole-aggregation": partial(run_role_aggregation, registry),
        "namespace": partial(run_namespace_lifecycle, registry),
        "resourcequota": partial(run_quota_counting, registry),
        "validatingadmissionpolicy-status": partial(run_policy_status, registry),
    }
    if registry.signer and options.tls:
        ca = Reloading(options.tls, options.tls.ca.read_text)
        controllers["serviceaccount"] = partial(run_namespace_defaults, registry, ca.current)
        controllers["serviceaccount-token"] = partial(run_token_secrets, registry, ca.current)
        controllers[BUNDLE_PUBLISHER] = partial(run_serving_bundle, registry, ca.current)
    return controllers


def advertised_address(listen: str) -> tuple[str, int] | None:
    """Return the first (host, port) in ``listen`` that pods can reach, or None if there is no such address."""
    for address in filter(None, listen.split(",")):
        host, _, port = address.rpartition(":")
        with contextlib.suppress(ValueError):  # a host name
            ip = ip_address(host.strip("[]"))
            if not (ip.is_loopback or ip.is_unspecified):
                return str(ip), int(port)
    return None


async def _bootstrap_with_retry(registry: Registry, options: Options, reconciler: EndpointReconciler) -> None:
    port = int((options.listen or options.rest_listen).rpartition(":")[2])
    while True:
        try:
            await bootstrap(registry, port, advertised_address(options.rest_listen), options.is_standalone)
            return await reconciler.enter()
        except (errors.Unavailable, errors.Timeout, etcd_errors.EtcdError) as err:
            log.warning("cannot create the cluster's initial objects yet", extra={"cause": str(err)})
            await asyncio.sleep(RETRY_S)
