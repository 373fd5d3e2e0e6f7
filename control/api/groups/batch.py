"""The kinds of batch/v1."""

from control.api.groups.group import Group

GROUP = Group("batch", "v1")

KINDS = (
    GROUP.kind(
        "Job",
        "jobs",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="control.api.defaults:default_job",
        validation="control.api.validation.jobs:validate_job",
        update_validation="control.api.validation.jobs:validate_job_update",
        status_validation="control.api.validation.jobstatus:validate_job_status",
        on_create="control.apiserver.admission.strategy:create_job",
        creation="control.apiserver.objects.writes:CreateJob",
        warnings="control.api.admission.warnings:named_template_warnings",
        fields="control.api.selectable:JOB",
        columns="NAME|STATUS|COMPLETIONS|DURATION|AGE|+CONTAINERS|+IMAGES|+SELECTOR",
        cells="control.api.printers.batch:job_cells",
        description="control.api.describers.job:describe_job",
    ),
    GROUP.kind(
        "CronJob",
        "cronjobs",
        short_names="cj",
        namespaced=True,
        subresources="status",
        categories="all",
        defaults="control.api.defaults:default_cron_job",
        validation="control.api.validation.jobs:validate_cron_job",
        create_validation="control.api.validation.jobs:validate_new_cron_job",
        warnings="control.api.admission.warnings:cron_job_warnings",
        columns="NAME|SCHEDULE=spec.schedule|TIMEZONE=spec.timeZone or <none>|SUSPEND|ACTIVE=len(status.active)"
        "|LAST SCHEDULE|AGE|+CONTAINERS=spec.jobTemplate.spec.template.spec.containers[].name"
        "|+IMAGES=spec.jobTemplate.spec.template.spec.containers[].image|+SELECTOR=spec.jobTemplate.spec.selector",
        cells="control.api.printers.batch:cron_job_cells",
        description="control.api.describers.job:describe_cron_job",
    ),
)
