"""The kinds of storagemigration.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("storagemigration.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "StorageVersionMigration",
        "storageversionmigrations",
        namespaced=False,
        subresources="status",
        validation="knarr.control.api.validation.migrations:validate_migration",
        update_validation="knarr.control.api.validation.migrations:validate_migration_update",
        status_validation="knarr.control.api.validation.migrations:validate_migration_status",
        on_status="knarr.control.apiserver.admission.strategy:keep_metadata",
        columns="NAME|RESOURCE|STATUS",
        cells="knarr.control.api.printers.storagemigration:migration_cells",
    ),
)
