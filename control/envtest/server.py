"""Runs the API server of one test suite, with only the controllers that the suite has chosen."""

import argparse
import asyncio
import logging
import tempfile
from collections.abc import Collection, Sequence
from dataclasses import replace
from ipaddress import IPv4Network

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.admission.normalization import FEATURE_GATES
from knarr.control.apiserver import main as apiserver
from knarr.control.apiserver.auth.issuer import ISSUER
from knarr.control.apiserver.options import CONTROLLERS, Options, auditor_of, tls_of
from knarr.control.envtest.certificate import ensure_certificate
from knarr.control.envtest.flags import ETCD_PREFIX, changed_flags, select_controllers, select_gates
from knarr.control.envtest.report import report
from knarr.control.envtest.unimplemented import IGNORED
from knarr.rpc.tls import TLS
from knarr.storage.temporary import plain_temp_dir
lazy from knarr.control.client import Client
lazy from knarr.control.controllers.controller import Environment
lazy from knarr.control.controllers.main import SELECTABLE, run_controllers

log = logging.getLogger(__name__)


async def serve(args: argparse.Namespace, warnings: Sequence[str], controllers: str) -> None:
    """Serve until canceled. ``controllers`` is a comma-separated list. Exits if a setting cannot be used."""
    gates, gate_warnings = select_gates(args.feature_gates, FEATURE_GATES)
    warnings = [*warnings, *gate_warnings]
    report(f"warning: {warning}" for warning in warnings)
    for warning in warnings:
        log.warning(warning)
    for flag in changed_flags(args, dict.fromkeys(IGNORED, "")):
        log.info("%s has no effect", flag)
    if args.uses_cert_dir:
        ensure_certificate(args.tls_cert_file, args.tls_private_key_file, args.bind_address)
    options = replace(_options_of(args), enabled_gates=gates)
    if not controllers.strip():
        return await apiserver.serve_options(options)
    try:
        selected = select_controllers(controllers, (*CONTROLLERS, *SELECTABLE))
    except ValueError as err:
        raise SystemExit(f"error: {err}") from err
    # The directory is private, because the socket has no authentication.
    with tempfile.TemporaryDirectory(prefix="knarr-envtest-", dir=plain_temp_dir()) as private:
        address = f"unix://{private}/api"
        ready = asyncio.Event()
        options = replace(options, controllers=selected, insecure_listen=address)
        async with TaskGroup() as tasks:
            tasks.create_task(_run_controllers(address, selected & SELECTABLE.keys(), ready), name="controllers")
            tasks.create_task(apiserver.serve_options(options, ready), name="apiserver")


def _options_of(args: argparse.Namespace) -> Options:
    try:
        services = IPv4Network(args.service_cluster_ip_range, strict=False)
    except ValueError as err:
        raise SystemExit(f"error: --service-cluster-ip-range must be one IPv4 range: {err}") from err
    for file in (args.tls_cert_file, args.tls_private_key_file, args.client_ca_file):
        file.open("rb").close()  # ssl's error would not name the file
    host = f"[{args.bind_address}]" if ":" in args.bind_address else args.bind_address
    return Options(
        store_endpoints=tuple(args.etcd_servers),
        store_tls=tls_of("--etcd", args.etcd_certfile, args.etcd_keyfile, args.etcd_cafile),
        listen="",
        rest_listen=f"{host}:{args.secure_port}",
        tls=TLS(args.tls_cert_file, args.tls_private_key_file, args.client_ca_file, go_rules=True),
        service_cidr=str(services),
        node_ports=args.service_node_port_range,
        store_prefix=args.etcd_prefix.removesuffix(ETCD_PREFIX),
        signing_key=args.service_account_signing_key_file,
        issuer=next(iter(args.service_account_issuer), ISSUER),
        audiences=tuple(args.api_audiences or args.service_account_issuer),
        encryption=args.encryption_provider_config,
        auditor=auditor_of(args),
        seats=args.max_requests_inflight,
        admission_plugins=args.admission_plugins,
        controllers=(),
        is_standalone=True,
    )


async def _run_controllers(address: str, names: Collection[str], ready: asyncio.Event) -> None:
    await ready.wait()
    async with Client(address, field_manager="kube-controller-manager") as client:
        env = Environment(client)
        await run_controllers(env, [create(env) for name in sorted(names) for create in SELECTABLE[name]])
