"""The kinds of apiregistration.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("apiregistration.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "APIService",
        "apiservices",
        namespaced=False,
        subresources="status",
        categories="api-extensions",
        defaults="knarr.control.api.defaults:default_api_service",
        validation="knarr.control.api.validation.apiservices:validate_api_service",
        status_validation="knarr.control.api.validation.conditions:validate_condition_statuses",
        columns="NAME|SERVICE|AVAILABLE|AGE",
        cells="knarr.control.api.printers.extensions:api_service_cells",
    ),
)
