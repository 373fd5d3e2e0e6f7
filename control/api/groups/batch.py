"""The kinds of batch/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("batch", "v1")

KINDS = (
    GROUP.kind(
        "Job",
        "jobs",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="knarr.control.api.defaults:default_job",
        validation="knarr.control.api.validation.jobs:validate_job",
        create_validation="knarr.control.api.validation.jobs:validate_new_job",
        update_validation="knarr.control.api.validation.jobs:validate_job_update",
        status_validation="knarr.control.api.validation.jobstatus:validate_job_status",
        on_create="knarr.control.apiserver.admission.strategy:create_job",
        creation="knarr.control.apiserver.objects.writes:CreateJob",
        warnings="knarr.control.api.admission.warnings:named_template_warnings",
        fields="knarr.control.api.selectable:JOB",
        columns="NAME|STATUS|COMPLETIONS|DURATION|AGE|+CONTAINERS|+IMAGES|+SELECTOR",
        cells="knarr.control.api.printers.batch:job_cells",
        description="knarr.control.api.describers.job:describe_job",
    ),
    GROUP.kind(
        "CronJob",
        "cronjobs",
        short_names="cj",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="knarr.control.api.defaults:default_cron_job",
        validation="knarr.control.api.validation.jobs:validate_cron_job",
        create_validation="knarr.control.api.validation.jobs:validate_new_cron_job",
        warnings="knarr.control.api.admission.warnings:cron_job_warnings",
        columns="NAME|SCHEDULE=spec.schedule|TIMEZONE=spec.timeZone or <none>|SUSPEND|ACTIVE=len(status.active)"
        "|LAST SCHEDULE|AGE|+CONTAINERS=spec.jobTemplate.spec.template.spec.containers[].name"
        "|+IMAGES=spec.jobTemplate.spec.template.spec.containers[].image|+SELECTOR=spec.jobTemplate.spec.selector",
        cells="knarr.control.api.printers.batch:cron_job_cells",
        description="knarr.control.api.describers.job:describe_cron_job",
    ),
)
