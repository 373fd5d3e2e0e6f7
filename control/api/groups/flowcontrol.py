"""The kinds of flowcontrol.apiserver.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("flowcontrol.apiserver.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "FlowSchema",
        "flowschemas",
        namespaced=False,
        subresources="status",
        defaults="knarr.control.api.defaults:default_flow_schema",
        validation="knarr.control.api.validation.flowcontrol:validate_flow_schema",
        status_validation="knarr.control.api.validation.conditions:validate_named_conditions",
        completion="knarr.control.apiserver.background.flow_schema_status:complete_schema",
        columns="NAME|PRIORITYLEVEL=spec.priorityLevelConfiguration.name or <none>"
        "|MATCHINGPRECEDENCE=spec.matchingPrecedence|DISTINGUISHERMETHOD=spec.distinguisherMethod.type or <none>|AGE"
        "|MISSINGPL",
        cells="knarr.control.api.printers.flowcontrol:flow_schema_cells",
    ),
    GROUP.kind(
        "PriorityLevelConfiguration",
        "prioritylevelconfigurations",
        namespaced=False,
        subresources="status",
        defaults="knarr.control.api.defaults:default_priority_level",
        validation="knarr.control.api.validation.flowcontrol:validate_priority_level",
        status_validation="knarr.control.api.validation.conditions:validate_named_conditions",
        columns="NAME|TYPE=spec.type|NOMINALCONCURRENCYSHARES|QUEUES|HANDSIZE|QUEUELENGTHLIMIT|AGE",
        cells="knarr.control.api.printers.flowcontrol:priority_level_cells",
    ),
)
