"""The API server's command-line flags and entry point (``python -m knarr.control apiserver``)."""

import argparse
import asyncio
import contextlib
import gc
import logging
import os
import re
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.control.api import errors
from knarr.control.api.admission.normalization import FEATURE_GATES
from knarr.control.api.formats import quantity
from knarr.control.apiserver.admission import plugins
from knarr.control.apiserver.auth.authorization import authorize_path
from knarr.control.apiserver.auth.issuer import ISSUER, read_issuer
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
from knarr.control.apiserver.background.token_secrets import run_token_secrets
from knarr.control.apiserver.background.trace_export import run_export
from knarr.control.apiserver.background.unsupported_events import run_unsupported_events
from knarr.control.apiserver.identity import user_of_der
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.nodes.usage import Usage
from knarr.control.apiserver.objects.event_leases import EventLeases
from knarr.control.apiserver.objects.pods import mark_and_remove
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.service_allocator import NODE_PORT_RANGE, Allocator
from knarr.control.apiserver.objects.versions import VersionedRegistry
from knarr.control.apiserver.requests.audit import Auditor, PolicyError, log_file, read_policy
from knarr.control.apiserver.requests.flow_control import SEATS, Fairness
from knarr.control.apiserver.requests.metrics import write_objects
from knarr.control.apiserver.rpc.decorators import SERVICE
from knarr.control.apiserver.rpc.service import Cluster
from knarr.control.apiserver.rpc.store_status import StoreStatus
from knarr.control.apiserver.store.compaction import INTERVAL_S, Retention, run_compaction
from knarr.control.apiserver.store.conversion import ConvertingStorage
from knarr.control.apiserver.store.encryption import read_encryptor
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import NO_ENCRYPTION
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.control.apiserver.ui.host import Host
from knarr.control.apiserver.ui.server import Authenticate, WebUI
from knarr.formats.units import duration_s
from knarr.processes.metrics import Text
from knarr.protos.etcd.rpc_pb2_grpc import add_MaintenanceServicer_to_server
from knarr.protos.knarr.cluster_pb2_grpc import add_ClusterServicer_to_server
from knarr.raftstore.client import Client
from knarr.raftstore.client import errors as etcd_errors
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.metrics_server import render_page as page_of
from knarr.rpc.serving import TLS, running
from knarr.rpc.tls import Reloading

if TYPE_CHECKING:
    from knarr.control.apiserver.rest.gateway import Gateway

log = logging.getLogger(__name__)

RETRY_S = 0.5
SERVICE_CIDR = "10.96.0.0/16"
CONTROLLERS = (
    *("clusterrole-aggregation", "namespace", "resourcequota", "serviceaccount", "serviceaccount-token"),
    "validatingadmissionpolicy-status",
)
"""The names of the kube-controller-manager controllers that knarr runs inside the API server."""


@dataclass(frozen=True)
class Options:
    """The settings of an API server.

    ``listen`` is served with TLS if ``tls`` is set. ``insecure_listen`` is always plaintext.

    Set ``is_standalone`` for a test server without nodes. Such a server creates no default StorageClass, IngressClass
    or DNS Service. Like Kubernetes, it drops the fields of feature gates that are off by default, unless they are in
    ``enabled_gates``.
    """

    store_endpoints: tuple[str, ...]
    listen: str
    store_tls: TLS | None = None
    store_prefix: str = ""
    store_apart: bool = False
    tls: TLS | None = None
    insecure_listen: str = ""
    rest_listen: str = ""
    ui_listen: str = ""
    ui_engine_socket: Path | None = None
    forwarded_ports_file: Path | None = None
    kubelet_tls: TLS | None = None
    service_cidr: str = SERVICE_CIDR
    signing_key: Path | None = None
    encryption: Path | None = None
    auditor: Auditor = field(default_factory=Auditor)
    collector: str = ""
    retention: Retention = field(default_factory=Retention)
    seats: int = SEATS
    issuer: str = ISSUER
    audiences: tuple[str, ...] = ()
    node_ports: range = NODE_PORT_RANGE
    admission_plugins: Collection[str] = plugins.IN_CLUSTER
    controllers: Collection[str] = CONTROLLERS
    is_standalone: bool = False
    enabled_gates: frozenset[str] = frozenset()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the API server's flags to ``parser``."""
    add = parser.add_argument
    add("--store-endpoints", required=True, metavar="URLS", help="client URLs of the etcd store, comma-separated")
    add("--store-cafile", type=Path, metavar="FILE", help="CA that signed the store's certificate")
    add("--store-certfile", type=Path, metavar="FILE", help="client certificate for the store")
    add("--store-keyfile", type=Path, metavar="FILE", help="key of --store-certfile")
    add("--store-prefix", default="", metavar="PREFIX", help="prefix of all keys in the store; default: none")
    add(
        "--store-apart",
        action="store_true",
        help="the store is an external cluster, not a member on this host; status requests report that",
    )
    add(
        "--listen",
        default="127.0.0.1:7443",
        metavar="ADDR",
        help="addresses to serve gRPC on, comma-separated (default %(default)s)",
    )
    add("--tls-cert-file", type=Path, metavar="FILE", help="server certificate; default: --listen is plaintext")
    add("--tls-private-key-file", type=Path, metavar="FILE", help="key of --tls-cert-file")
    add(
        "--client-ca-file",
        type=Path,
        metavar="FILE",
        help="CA of client certificates, which name user (CN) and groups (O)",
    )
    add(
        "--insecure-listen",
        default="",
        metavar="ADDR",
        help="address for plaintext access without authentication, as system:masters; use only a loopback address",
    )
    add(
        "--rest-listen",
        default="",
        metavar="ADDR,...",
        help="addresses to serve Kubernetes' HTTP API on, for kubectl, with the certificates of --listen. The service "
        "'kubernetes' has the first address that is not a loopback address",
    )
    add(
        "--ui-listen",
        default="127.0.0.1:0",
        metavar="ADDR",
        help="loopback address of the web UI that 'ctl ui' opens; port 0 picks a free port, and an empty address "
        "disables it (default %(default)s)",
    )
    add(
        "--ui-engine-socket",
        type=Path,
        metavar="FILE",
        help="socket of a Docker engine whose containers the web UI shows to users who may open it; default: none",
    )
    add(
        "--forwarded-ports-file",
        type=Path,
        metavar="FILE",
        help="report of a rootless cluster's port forwarder, for the web UI's links; default: no ports are forwarded",
    )
    add("--kubelet-client-certificate", type=Path, metavar="FILE", help="client certificate for kubelets")
    add("--kubelet-client-key", type=Path, metavar="FILE", help="key of --kubelet-client-certificate")
    add("--kubelet-certificate-authority", type=Path, metavar="FILE", help="CA that signed the kubelets' certificates")
    add(
        "--service-account-signing-key-file",
        type=Path,
        metavar="FILE",
        help="RSA or EC key that signs service account tokens; default: no tokens. Needs the --tls-... flags",
    )
    add(
        "--encryption-provider-config",
        type=Path,
        metavar="FILE",
        help="an EncryptionConfiguration that defines how objects are encrypted in the store; default: no encryption",
    )
    add(
        "--otlp-endpoint",
        default=os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT", ""),
        metavar="URL",
        help="send a trace of each pod's start to this OpenTelemetry collector, by OTLP over HTTP in JSON; default "
        "$OTEL_EXPORTER_OTLP_ENDPOINT, else none",
    )
    add("--audit-log-path", type=Path, metavar="FILE", help="log every request in this file; default: none")
    add("--audit-policy-file", type=Path, metavar="FILE", help="which requests to log, and how much of each")
    add(
        "--audit-log-maxsize",
        type=float,
        default=100,
        metavar="MB",
        help="rotate the log at this size (default %(default)s)",
    )
    add("--audit-log-maxbackup", type=int, default=10, metavar="N", help="rotated logs to keep (default %(default)s)")
    add(
        "--max-requests-inflight",
        type=int,
        default=SEATS,
        metavar="N",
        help="maximum concurrent requests, shared by the priority levels; 0 means no limit (default %(default)s)",
    )
    add(
        "--history",
        type=duration,
        default=Retention.history_s,
        metavar="TIME",
        help="keep the versions of all objects for this time, such as 24h; default 3h",
    )
    add(
        "--history-max-size",
        type=size,
        default=Retention.bytes_max,
        metavar="SIZE",
        help="drop the older half of the history when the store exceeds this size; default 256Mi",
    )
    add(
        "--service-cluster-ip-range",
        default=SERVICE_CIDR,
        metavar="CIDR",
        help="range of services' cluster IPs (default %(default)s)",
    )


def duration(text: str) -> float:
    """Parse a duration such as ``90m`` into seconds. Raises ArgumentTypeError."""
    try:
        return duration_s(text)
    except ValueError as err:
        raise argparse.ArgumentTypeError(str(err)) from err


def size(text: str) -> int:
    """Parse a quantity such as ``256Mi`` into bytes. Raises ArgumentTypeError."""
    try:
        return int(quantity.parse(text))
    except ValueError as err:
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid size, such as 256Mi") from err


def options_of(args: argparse.Namespace) -> Options:
    """Build the options from the flags. Exits with an error message if they conflict."""
    host, colon, port = args.listen.rpartition(":")
    if not colon or host.startswith("unix") or not port.isdecimal() or int(port) > 65535:
        reason = (
            "pods connect to it through the service 'kubernetes', so it cannot be a Unix socket; --insecure-listen can"
        )
        raise SystemExit(f"error: --listen must be HOST:PORT, not {args.listen}: {reason}")
    if args.ui_listen and not re.fullmatch(r"127\.\d+\.\d+\.\d+:\d{1,5}", args.ui_listen):
        raise SystemExit(
            f"error: --ui-listen must be 127.0.0.1:PORT, not {args.ui_listen}: the web UI is not encrypted"
        )
    if args.service_account_signing_key_file and not args.tls_cert_file:
        raise SystemExit("error: --service-account-signing-key-file needs the --tls-... flags: tokens require TLS")
    return Options(
        store_endpoints=tuple(args.store_endpoints.split(",")),
        store_tls=tls_of("--store", args.store_certfile, args.store_keyfile, args.store_cafile),
        store_prefix=args.store_prefix,
        store_apart=args.store_apart,
        listen=args.listen,
        tls=tls_of("--tls", args.tls_cert_file, args.tls_private_key_file, args.client_ca_file),
        insecure_listen=args.insecure_listen,
        rest_listen=args.rest_listen,
        ui_listen=args.ui_listen,
        ui_engine_socket=args.ui_engine_socket,
        forwarded_ports_file=args.forwarded_ports_file,
        kubelet_tls=tls_of(
            "--kubelet",
            args.kubelet_client_certificate,
            args.kubelet_client_key,
            args.kubelet_certificate_authority,
        ),
        service_cidr=args.service_cluster_ip_range,
        signing_key=args.service_account_signing_key_file,
        encryption=args.encryption_provider_config,
        auditor=auditor_of(args),
        collector=args.otlp_endpoint,
        retention=Retention(args.history, args.history_max_size),
        seats=args.max_requests_inflight,
    )


def auditor_of(args: argparse.Namespace) -> Auditor:
    """The auditor that the ``--audit-...`` flags describe. Exits with an error message if they cannot be used."""
    if args.audit_log_path is None:
        return Auditor()
    try:
        write = log_file(args.audit_log_path, int(args.audit_log_maxsize * (1 << 20)), args.audit_log_maxbackup)
        return Auditor(write, read_policy(args.audit_policy_file)) if args.audit_policy_file else Auditor(write)
    except (PolicyError, OSError) as err:
        raise SystemExit(f"error: the audit log cannot be written: {err}") from err


def tls_of(flags: str, cert: Path | None, key: Path | None, ca: Path | None) -> TLS | None:
    """Build TLS settings from a certificate, key and CA file.

    Return None if all three files are omitted. Exit with an error message if only some are given.
    """
    if not any((cert, key, ca)):
        return None
    if cert is None or key is None or ca is None:
        raise SystemExit(f"error: the {flags}... flags need certificate, key and CA together")
    return TLS(cert, key, ca, go_rules=True)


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
    from knarr.control.apiserver.rest.connections import serving
    from knarr.control.apiserver.rest.gateway import Gateway

    tls = _server_context(options.tls) if options.tls else None
    async with serving(Gateway(registry, relay, options.kubelet_tls).application(), options.rest_listen, tls):
        yield


def _gateway(options: Options, registry: Registry, relay: NodeRelay) -> Callable[[Authenticate], "Gateway"]:
    """A factory for the web UI's HTTP API. It imports aiohttp only when called."""

    def create(authenticate: Authenticate) -> "Gateway":
        from knarr.control.apiserver.rest.gateway import Gateway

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
    async with store as etcd, asyncio.TaskGroup() as tasks:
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
        background = [
            tasks.create_task(feed.run(), name="feed"),
            tasks.create_task(run_definition_lifecycle(registry), name="definitions"),
            tasks.create_task(run_unsupported_events(registry), name="unsupported fields"),
            tasks.create_task(storage.journal.run(), name="journal"),
            tasks.create_task(
                run_compaction(etcd, journal=storage.journal, retention=options.retention), name="compaction"
            ),
        ]
        await feed.ready.wait()
        if registry.auditor.fairness is not None:
            background.append(tasks.create_task(run_flow_status(registry, registry.auditor.fairness), name="flows"))
        for name, run in _controllers(options, registry).items():
            if name in options.controllers:
                background.append(tasks.create_task(run(), name=name))
        background.append(tasks.create_task(run_ranges(registry), name="ranges"))
        if options.collector:
            background.append(tasks.create_task(run_export(registry, options.collector), name="traces"))
        reconciler = EndpointReconciler(etcd, registry, advertised_address(options.rest_listen))
        registry.leave = reconciler.leave
        await _bootstrap_with_retry(registry, options, reconciler)
        background.append(tasks.create_task(reconciler.run(), name="presence"))
        try:
            yield registry
        finally:
            await reconciler.leave()
            for task in background:
                task.cancel()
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
