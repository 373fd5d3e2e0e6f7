"""The resources of the Gateway API, and the names of the objects that knarr creates for it."""

import hashlib
import re

from knarr.protos.k8s.core_v1_pb2 import Service

GROUP = "gateway.networking.k8s.io"
CLASSES = f"gatewayclasses.{GROUP}"
GATEWAYS = f"gateways.{GROUP}"
GRANTS = f"referencegrants.{GROUP}"
BACKEND_TLS_POLICIES = f"backendtlspolicies.{GROUP}"
ROUTES = {"HTTPRoute": f"httproutes.{GROUP}", "GRPCRoute": f"grpcroutes.{GROUP}"}
"""The supported route resources, by kind."""
RESOURCES = (CLASSES, GATEWAYS, *ROUTES.values(), GRANTS, BACKEND_TLS_POLICIES)
"""The resources that the controller and the proxies watch."""

CONTROLLER = "knarr.dev/gateway"
"""``spec.controllerName`` of the GatewayClasses that the proxies serve."""
CLASS = "knarr"
"""The GatewayClass that the controller provides."""

NAME_LABEL = f"{GROUP}/gateway-name"
MANAGER_LABEL, MANAGER = "app.kubernetes.io/managed-by", "knarr-gateway"
"""The label that marks the Service of a Gateway."""

LABEL_MAX = 63


def service_name(gateway: str) -> str:
    """Return the name of the Service that knarr creates for a Gateway, in the Gateway's namespace."""
    name = f"{gateway}-{CLASS}"
    if len(name) <= LABEL_MAX and re.fullmatch(r"[a-z][-a-z0-9]*", name):
        return name
    return f"gateway-{gateway.replace('.', '-')[:45]}-{hashlib.sha256(gateway.encode()).hexdigest()[:8]}"


def is_gateway_service(service: Service) -> bool:
    """Whether the controller created this Service for a Gateway."""
    return service.metadata.labels.get(MANAGER_LABEL) == MANAGER
