"""The kinds of autoscaling/v2 and autoscaling/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("autoscaling", "v2")
OLDER = Group("autoscaling", "v1")

KINDS = (
    GROUP.kind(
        "HorizontalPodAutoscaler",
        "horizontalpodautoscalers",
        short_names="hpa",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="knarr.control.api.defaults:default_autoscaler",
        validation="knarr.control.api.validation.autoscaling:validate_autoscaler",
        status_validation="knarr.control.api.validation.statuses:validate_autoscaler_status",
        columns="NAME|REFERENCE|TARGETS|MINPODS|MAXPODS=spec.maxReplicas|REPLICAS=status.currentReplicas|AGE",
        cells="knarr.control.api.printers.policy:autoscaler_cells",
        description="knarr.control.api.describers.autoscaler:describe_autoscaler",
    ),
    OLDER.kind(
        "HorizontalPodAutoscaler",
        "horizontalpodautoscalers",
        short_names="hpa",
        namespaced=True,
        subresources="status",
        categories="all",
        stored_as="autoscaling/v2",
        to_stored="knarr.control.api.versions.autoscaling:to_stored",
        from_stored="knarr.control.api.versions.autoscaling:from_stored",
        cells="knarr.control.api.printers.policy:autoscaler_v1_cells",
    ),
)
