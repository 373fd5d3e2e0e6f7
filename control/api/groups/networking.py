"""The kinds of networking.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("networking.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "NetworkPolicy",
        "networkpolicies",
        short_names="netpol",
        namespaced=True,
        defaults="knarr.control.api.defaults:default_network_policy",
        validation="knarr.control.api.validation.network:validate_network_policy",
        columns="NAME|POD-SELECTOR=spec.podSelector|AGE",
        description="knarr.control.api.describers.network:describe_network_policy",
    ),
    GROUP.kind(
        "Ingress",
        "ingresses",
        short_names="ing",
        namespaced=True,
        subresources="status",
        storage_path="ingress",
        validation="knarr.control.api.validation.network:validate_ingress",
        create_validation="knarr.control.api.validation.network:validate_new_ingress",
        status_validation="knarr.control.api.validation.statuses:validate_ingress_status",
        warnings="knarr.control.api.admission.warnings:ingress_warnings",
        columns="NAME|CLASS|HOSTS|ADDRESS|PORTS|AGE",
        cells="knarr.control.api.printers.network:ingress_cells",
        description="knarr.control.api.describers.ingress:describe_ingress",
    ),
    GROUP.kind(
        "IngressClass",
        "ingressclasses",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_ingress_class",
        validation="knarr.control.api.validation.network:validate_ingress_class",
        update_validation="knarr.control.api.validation.network:validate_ingress_class_update",
        columns="NAME|CONTROLLER=spec.controller|PARAMETERS|AGE",
        cells="knarr.control.api.printers.network:ingress_class_cells",
        description="knarr.control.api.describers.addresses:describe_ingress_class",
    ),
    GROUP.kind(
        "ServiceCIDR",
        "servicecidrs",
        namespaced=False,
        subresources="status",
        validation="knarr.control.api.validation.addresses:validate_range",
        on_create="knarr.control.apiserver.admission.strategy:create_range",
        update_validation="knarr.control.api.validation.addresses:validate_range_update",
        columns="NAME|CIDRS=spec.cidrs|AGE",
        description="knarr.control.api.describers.addresses:describe_service_cidr",
    ),
    GROUP.kind(
        "IPAddress",
        "ipaddresses",
        short_names="ip",
        namespaced=False,
        names="knarr.control.api.checks.names:canonical_ip",
        validation="knarr.control.api.validation.addresses:validate_address",
        update_validation="knarr.control.api.validation.addresses:validate_address_update",
        columns="NAME|PARENTREF",
        cells="knarr.control.api.printers.network:address_cells",
        description="knarr.control.api.describers.addresses:describe_ip_address",
    ),
)
