"""Tell users how to install the CRDs of an API that knarr implements but does not include.

This module is pure (it does no I/O).
"""

GATEWAY_API = "gateway.networking.k8s.io"
INSTALL_URL = "https://github.com/kubernetes-sigs/gateway-api/releases/download/v1.6.1/standard-install.yaml"
"""The URL of the standard-channel CRDs for the Gateway API release that knarr is tested with."""
INSTALL_HINT = (
    f"the Gateway API CRDs are not installed. To install them, run:\n  ctl apply --server-side -f {INSTALL_URL}"
)

_NAMES = frozenset(
    (
        *("gatewayclass", "gatewayclasses", "gc", "gateway", "gateways", "gtw"),
        *(f"{protocol}route{suffix}" for protocol in ("http", "grpc", "tls", "tcp", "udp") for suffix in ("", "s")),
        *("referencegrant", "referencegrants", "refgrant", "listenerset", "listenersets"),
        *("backendtlspolicy", "backendtlspolicies", "btlspolicy"),
    )
)


def missing_crd_hint(name: str) -> str:
    """Return installation instructions if ``name`` is a Gateway API resource type, and otherwise ""."""
    word, _, qualifier = name.lower().partition(".")
    if word not in _NAMES or qualifier not in ("", GATEWAY_API, f"v1.{GATEWAY_API}"):
        return ""
    return INSTALL_HINT
