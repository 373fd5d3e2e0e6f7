"""The kinds of policy/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("policy", "v1")

KINDS = (
    GROUP.kind(
        "PodDisruptionBudget",
        "poddisruptionbudgets",
        short_names="pdb",
        namespaced=True,
        subresources="status",
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.workloads:validate_budget",
        status_validation="knarr.control.api.validation.statuses:validate_budget_status",
        columns="NAME|MIN AVAILABLE|MAX UNAVAILABLE|ALLOWED DISRUPTIONS=status.disruptionsAllowed|AGE",
        cells="knarr.control.api.printers.policy:budget_cells",
        description="knarr.control.api.describers.limits:describe_budget",
    ),
)
