"""The kinds of apps/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("apps", "v1")

KINDS = (
    GROUP.kind(
        "Deployment",
        "deployments",
        short_names="deploy",
        namespaced=True,
        subresources="status scale",
        categories="all",
        defaults="knarr.control.api.defaults:default_deployment",
        validation="knarr.control.api.validation.workloads:validate_deployment",
        update_validation="knarr.control.api.validation.workloads:validate_fixed_selector",
        status_validation="knarr.control.api.validation.statuses:validate_deployment_status",
        warnings="knarr.control.api.admission.warnings:named_template_warnings",
        columns="NAME|READY|UP-TO-DATE=status.updatedReplicas|AVAILABLE=status.availableReplicas|AGE|+CONTAINERS"
        "|+IMAGES|+SELECTOR",
        cells="knarr.control.api.printers.apps:ready_cells",
        description="knarr.control.api.describers.workload:describe_deployment",
    ),
    GROUP.kind(
        "ReplicaSet",
        "replicasets",
        short_names="rs",
        namespaced=True,
        subresources="status scale",
        categories="all",
        defaults="knarr.control.api.defaults:default_replica_set",
        validation="knarr.control.api.validation.workloads:validate_replica_set",
        update_validation="knarr.control.api.validation.workloads:validate_fixed_selector",
        status_validation="knarr.control.api.validation.statuses:validate_replicas_status",
        warnings="knarr.control.api.admission.warnings:named_template_warnings",
        fields="knarr.control.api.selectable:REPLICA_SET",
        columns="NAME|DESIRED=spec.replicas|CURRENT=status.replicas|READY=status.readyReplicas|AGE|+CONTAINERS|+IMAGES"
        "|+SELECTOR",
        description="knarr.control.api.describers.workload:describe_replicas",
    ),
    GROUP.kind(
        "DaemonSet",
        "daemonsets",
        short_names="ds",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="knarr.control.api.defaults:default_daemon_set",
        validation="knarr.control.api.validation.workloads:validate_daemon_set",
        update_validation="knarr.control.api.validation.workloads:validate_fixed_selector",
        status_validation="knarr.control.api.validation.statuses:validate_daemon_set_status",
        on_create="knarr.control.apiserver.admission.strategy:create_daemon_set",
        on_update="knarr.control.apiserver.admission.strategy:update_daemon_set",
        warnings="knarr.control.api.admission.warnings:template_warnings",
        columns="NAME|DESIRED=status.desiredNumberScheduled|CURRENT=status.currentNumberScheduled"
        "|READY=status.numberReady|UP-TO-DATE=status.updatedNumberScheduled|AVAILABLE=status.numberAvailable"
        "|NODE SELECTOR=spec.template.spec.nodeSelector|AGE|+CONTAINERS|+IMAGES|+SELECTOR",
        description="knarr.control.api.describers.workload:describe_daemon_set",
    ),
    GROUP.kind(
        "StatefulSet",
        "statefulsets",
        short_names="sts",
        namespaced=True,
        subresources="status scale",
        categories="all",
        defaults="knarr.control.api.defaults:default_stateful_set",
        names="knarr.control.api.checks.names:dns_label",
        validation="knarr.control.api.validation.workloads:validate_stateful_set",
        update_validation="knarr.control.api.validation.workloads:validate_stateful_set_update",
        status_validation="knarr.control.api.validation.statuses:validate_stateful_set_status",
        warnings="knarr.control.api.admission.warnings:stateful_set_warnings",
        columns="NAME|READY|AGE|+CONTAINERS|+IMAGES",
        cells="knarr.control.api.printers.apps:ready_cells",
        description="knarr.control.api.describers.workload:describe_stateful_set",
    ),
    GROUP.kind(
        "ControllerRevision",
        "controllerrevisions",
        namespaced=True,
        validation="knarr.control.api.validation.workloads:validate_controller_revision",
        update_validation="knarr.control.api.validation.workloads:validate_controller_revision_update",
        columns="NAME|CONTROLLER|REVISION=revision|AGE",
        cells="knarr.control.api.printers.apps:revision_cells",
    ),
)
