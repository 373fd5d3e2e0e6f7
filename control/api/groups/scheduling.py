"""The kinds of scheduling.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("scheduling.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "PriorityClass",
        "priorityclasses",
        short_names="pc",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_priority_class",
        validation="knarr.control.api.validation.scheduling:validate_priority_class",
        update_validation="knarr.control.api.validation.scheduling:validate_priority_class_update",
        columns="NAME|VALUE=value|GLOBAL-DEFAULT=globalDefault|AGE|PREEMPTIONPOLICY=preemptionPolicy",
        description="knarr.control.api.describers.limits:describe_priority_class",
    ),
)
