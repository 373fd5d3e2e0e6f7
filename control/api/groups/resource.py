"""The kinds of resource.k8s.io/v1 (Dynamic Resource Allocation)."""

from knarr.control.api.groups.group import Group

GROUP = Group("resource.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "DeviceClass",
        "deviceclasses",
        namespaced=False,
        validation="knarr.control.api.validation.devices:validate_class",
    ),
    GROUP.kind(
        "DeviceTaintRule",
        "devicetaintrules",
        namespaced=False,
        subresources="status",
        defaults="knarr.control.api.defaults:default_taint_rule",
        validation="knarr.control.api.validation.devices:validate_taint_rule",
        on_update="knarr.control.apiserver.admission.strategy:update_taint_rule",
        status_is_checked=True,
        columns="NAME|KEY=spec.taint.key|VALUE=spec.taint.value|EFFECT=spec.taint.effect|TIMEADDED|AGE",
        cells="knarr.control.api.printers.resource:taint_rule_cells",
    ),
    GROUP.kind(
        "ResourceClaim",
        "resourceclaims",
        namespaced=True,
        subresources="status",
        defaults="knarr.control.api.defaults:default_resource_claim",
        validation="knarr.control.api.validation.devices:validate_claim",
        update_validation="knarr.control.api.validation.devices:validate_claim_update",
        on_status="knarr.control.apiserver.admission.strategy:update_resource_claim_status",
        status_is_checked=True,
        columns="NAME|STATE|AGE",
        cells="knarr.control.api.printers.resource:claim_cells",
    ),
    GROUP.kind(
        "ResourceClaimTemplate",
        "resourceclaimtemplates",
        namespaced=True,
        defaults="knarr.control.api.defaults:default_resource_claim_template",
        validation="knarr.control.api.validation.devices:validate_template",
        update_validation="knarr.control.api.validation.devices:validate_spec_update",
    ),
    GROUP.kind(
        "ResourceSlice",
        "resourceslices",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_resource_slice",
        validation="knarr.control.api.validation.devices:validate_slice",
        update_validation="knarr.control.api.validation.devices:validate_slice_update",
        fields="knarr.control.api.selectable:RESOURCE_SLICE",
        columns="NAME|NODE=spec.nodeName|DRIVER=spec.driver|POOL=spec.pool.name|AGE",
    ),
)
