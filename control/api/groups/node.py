"""The kinds of node.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("node.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "RuntimeClass",
        "runtimeclasses",
        namespaced=False,
        validation="knarr.control.api.validation.node:validate_runtime_class",
        update_validation="knarr.control.api.validation.node:validate_runtime_class_update",
        columns="NAME|HANDLER=handler|AGE",
    ),
)
