"""The kinds of apiextensions.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("apiextensions.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "CustomResourceDefinition",
        "customresourcedefinitions",
        short_names="crd crds",
        namespaced=False,
        subresources="status",
        categories="api-extensions",
        stored_as_json=True,
        storage_path="apiextensions.k8s.io/customresourcedefinitions",
        defaults="knarr.control.api.defaults:default_definition",
        validation="knarr.control.api.validation.definitions:validate_definition",
        warnings="knarr.control.api.validation.definitions:definition_warnings",
        update_validation="knarr.control.api.validation.definitions:validate_definition_update",
        on_create="knarr.control.apiserver.admission.strategy:create_definition",
        on_update="knarr.control.apiserver.admission.strategy:update_definition",
        settlement="knarr.control.apiserver.objects.allocation:settle_definition",
        columns=(
            "NAME|SCOPE=spec.scope|VERSIONS|CREATED AT|+GROUP=spec.group|+KIND=spec.names.kind"
            "|+SHORTNAMES=spec.names.shortNames|+ESTABLISHED"
        ),
        cells="knarr.control.api.printers.core:definition_cells",
    ),
)
