"""The kinds of rbac.authorization.k8s.io/v1."""

from control.api.groups.group import Group

GROUP = Group("rbac.authorization.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "Role",
        "roles",
        namespaced=True,
        names="control.api.checks.names:path_segment",
        validation="control.api.validation.rbac:validate_role",
        columns="NAME|CREATED AT",
        cells="control.api.printers.core:created_at",
        description="control.api.describers.rbac:describe_role",
    ),
    GROUP.kind(
        "ClusterRole",
        "clusterroles",
        namespaced=False,
        names="control.api.checks.names:path_segment",
        validation="control.api.validation.rbac:validate_role",
        columns="NAME|CREATED AT",
        cells="control.api.printers.core:created_at",
        description="control.api.describers.rbac:describe_role",
    ),
    GROUP.kind(
        "RoleBinding",
        "rolebindings",
        namespaced=True,
        defaults="control.api.defaults:default_binding",
        names="control.api.checks.names:path_segment",
        validation="control.api.validation.rbac:validate_binding",
        update_validation="control.api.validation.rbac:validate_binding_update",
        columns="NAME|ROLE|AGE|+USERS|+GROUPS|+SERVICEACCOUNTS",
        cells="control.api.printers.policy:binding_cells",
        description="control.api.describers.rbac:describe_binding",
    ),
    GROUP.kind(
        "ClusterRoleBinding",
        "clusterrolebindings",
        namespaced=False,
        defaults="control.api.defaults:default_binding",
        names="control.api.checks.names:path_segment",
        validation="control.api.validation.rbac:validate_binding",
        update_validation="control.api.validation.rbac:validate_binding_update",
        columns="NAME|ROLE|AGE|+USERS|+GROUPS|+SERVICEACCOUNTS",
        cells="control.api.printers.policy:binding_cells",
        description="control.api.describers.rbac:describe_binding",
    ),
)
