"""The API server's settings, and the command-line flags that set them."""

import argparse
import os
import re
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from knarr.control.api.formats import quantity
from knarr.control.apiserver.admission import plugins
from knarr.control.apiserver.auth.issuer import ISSUER
from knarr.control.apiserver.objects.service_allocator import NODE_PORT_RANGE
from knarr.control.apiserver.requests.audit import Auditor, PolicyError, log_file, read_policy
from knarr.control.apiserver.requests.flow_control import SEATS
from knarr.control.apiserver.store.compaction import Retention
from knarr.formats.units import duration_s
from knarr.rpc.serving import TLS

SERVICE_CIDR = "10.96.0.0/16"
BUNDLE_PUBLISHER = "kube-apiserver-serving-clustertrustbundle-publisher"
CONTROLLERS = (
    *("clusterrole-aggregation", "namespace", "resourcequota", "serviceaccount", "serviceaccount-token"),
    *("validatingadmissionpolicy-status", BUNDLE_PUBLISHER),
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
