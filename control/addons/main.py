"""Run the controllers and the metrics API that knarr adds to an upstream Kubernetes control plane.

The command is ``python -m knarr.control addons``.
"""

import argparse
from contextlib import aclosing
from pathlib import Path

from knarr.control.addons.metrics_api import MetricsApi
from knarr.control.addons.proxy_access import ProxyAccessController
from knarr.control.addons.published import PublishedListsController
from knarr.control.addons.serving_approver import ServingApprover
from knarr.control.addons.unsupported_fields import report_unsupported_fields
from knarr.control.apiserver.rest.connections import serving
from knarr.control.client.flags import add_client_flags, client_of, client_tls
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.devices.runtime_class import RuntimeClassController
from knarr.control.controllers.main import run_controllers
from knarr.control.controllers.network.gateway import GatewayController
from knarr.control.controllers.network.ingress import IngressController
from knarr.control.controllers.network.load_balancer import ServiceLBController
from knarr.control.controllers.nodes.ipam import NodeIPAMController
from knarr.control.controllers.portability import PortabilityController
from knarr.rpc.tls import TLS


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the command-line flags of the ``addons`` command."""
    add_client_flags(parser)
    add = parser.add_argument
    add("--listen", default="127.0.0.1:10261", metavar="ADDR", help="address of the metrics API (default %(default)s)")
    add("--tls-cert-file", type=Path, required=True, metavar="FILE", help="server certificate")
    add("--tls-private-key-file", type=Path, required=True, metavar="FILE", help="key of --tls-cert-file")
    add(
        "--requestheader-client-ca-file",
        type=Path,
        required=True,
        metavar="FILE",
        help="CA of the API server's front proxy, which is the only client that may connect",
    )
    add("--load-balancer-cidr", required=True, metavar="CIDR", help="address range for LoadBalancer services")
    add("--cluster-cidr", required=True, metavar="CIDR", help="pod address range, from which each node gets a subnet")


async def serve(args: argparse.Namespace) -> None:
    """Run the controllers and serve the metrics API until canceled."""
    tls = TLS(args.tls_cert_file, args.tls_private_key_file, args.requestheader_client_ca_file)
    async with client_of(args, "knarr-addons") as client:
        env = Environment(client)
        report_unsupported_fields(env)
        controllers = [
            ServiceLBController(env, args.load_balancer_cidr, is_alone=True),
            IngressController(env),
            GatewayController(env),
            PortabilityController(env),
            NodeIPAMController(env, args.cluster_cidr),
            ProxyAccessController(env),
            PublishedListsController(env),
            RuntimeClassController(env),
            ServingApprover(env),
        ]
        async with (
            aclosing(MetricsApi(env, client_tls(args))) as metrics,
            serving(metrics.application(), args.listen, tls.server_credentials()),
        ):
            await run_controllers(env, controllers)
