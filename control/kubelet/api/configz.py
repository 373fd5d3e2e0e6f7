"""The kubelet's settings as a KubeletConfiguration, for ``/configz``."""

import argparse
from typing import Any

from knarr.control.kubelet.config.settings import API_VERSION, KIND, effective_configuration


def configuration(args: argparse.Namespace) -> dict[str, Any]:
    """Return the kubelet's effective settings as a KubeletConfiguration, including defaults."""
    address, _, port = args.listen.rpartition(":")
    return {
        "kind": KIND,
        "apiVersion": API_VERSION,
        "address": address.strip("[]"),
        "port": int(port),
        "tlsCertFile": str(args.tls_cert_file or ""),
        "tlsPrivateKeyFile": str(args.tls_private_key_file or ""),
        "rotateCertificates": args.rotate_certificates,
        "authentication": {
            "x509": {"clientCAFile": str(args.client_ca_file or "")},
            "webhook": {"enabled": args.client_ca_file is not None},
            "anonymous": {"enabled": args.client_ca_file is None},
        },
        "authorization": {"mode": "Webhook" if args.client_ca_file is not None else "AlwaysAllow"},
        "clusterDomain": args.cluster_domain,
        "clusterDNS": [address for address in args.cluster_dns.split(",") if address],
        "cgroupRoot": args.cgroup_root,
        "maxPods": args.max_pods,
        "podCIDR": args.pod_cidr,
        "resolvConf": str(args.resolv_conf),
        "containerRuntimeEndpoint": args.runtime_endpoint,
        **effective_configuration(args),
    }
