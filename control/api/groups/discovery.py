"""The kinds of discovery.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("discovery.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "EndpointSlice",
        "endpointslices",
        namespaced=True,
        defaults="knarr.control.api.defaults:default_endpoint_slice",
        validation="knarr.control.api.validation.endpoints:validate_endpoint_slice",
        warnings="knarr.control.api.admission.warnings:endpoint_slice_warnings",
        update_validation="knarr.control.api.validation.endpoints:validate_endpoint_slice_update",
        columns="NAME|ADDRESSTYPE=addressType|PORTS|ENDPOINTS|AGE",
        cells="knarr.control.api.printers.network:endpoint_slice_cells",
        description="knarr.control.api.describers.addresses:describe_slice",
    ),
)
