"""The kinds of rbac.authorization.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("rbac.authorization.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "Role",
        "roles",
        namespaced=True,
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.rbac:validate_role",
        columns="NAME|CREATED AT",
        cells="knarr.control.api.printers.core:created_at",
        description="knarr.control.api.describers.rbac:describe_role",
    ),
    GROUP.kind(
        "ClusterRole",
        "clusterroles",
        namespaced=False,
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.rbac:validate_role",
        columns="NAME|CREATED AT",
        cells="knarr.control.api.printers.core:created_at",
        description="knarr.control.api.describers.rbac:describe_role",
    ),
    GROUP.kind(
        "RoleBinding",
        "rolebindings",
        namespaced=True,
        defaults="knarr.control.api.defaults:default_binding",
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.rbac:validate_binding",
        update_validation="knarr.control.api.validation.rbac:validate_binding_update",
        columns="NAME|ROLE|AGE|+USERS|+GROUPS|+SERVICEACCOUNTS",
        cells="knarr.control.api.printers.policy:binding_cells",
        description="knarr.control.api.describers.rbac:describe_binding",
    ),
    GROUP.kind(
        "ClusterRoleBinding",
        "clusterrolebindings",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_binding",
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.rbac:validate_binding",
        update_validation="knarr.control.api.validation.rbac:validate_binding_update",
        columns="NAME|ROLE|AGE|+USERS|+GROUPS|+SERVICEACCOUNTS",
        cells="knarr.control.api.printers.policy:binding_cells",
        description="knarr.control.api.describers.rbac:describe_binding",
    ),
)
