"""Validation of StorageVersionMigrations."""

import re

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.meta import condition_is
from knarr.control.api.validation.conditions import validate_conditions
from knarr.protos.k8s.storagemigration_v1_pb2 import StorageVersionMigration


def validate_migration(migration: StorageVersionMigration, errors: FieldErrors) -> None:
    """Check the names of the resource and its group."""
    subject = migration.spec.resource
    errors.name("spec.resource.resource", subject.resource, names.dns_1035, "resource is required to be set")
    if subject.group:
        errors.invalid_for_each("spec.resource.group", subject.group, names.dns_subdomain(subject.group))


def validate_migration_update(new: StorageVersionMigration, old: StorageVersionMigration, errors: FieldErrors) -> None:
    """Forbid changes of the spec."""
    errors.immutable("spec", new.spec, old.spec)


def validate_migration_status(new: StorageVersionMigration, old: StorageVersionMigration, errors: FieldErrors) -> None:
    """Check that ``status.resourceVersion`` is set only once, and that a migration's success or failure is final."""
    version = new.status.resourceVersion
    if version and not re.fullmatch("[1-9][0-9]*", version):
        errors.invalid("status.resourceVersion", version, "resource version is not well formed")
    if old.status.resourceVersion:
        errors.immutable("status.resourceVersion", version, old.status.resourceVersion)
    conditions = new.status.conditions
    validate_conditions(conditions, errors)
    if condition_is(conditions, "Succeeded") and condition_is(conditions, "Failed"):
        errors.invalid("status.conditions", None, "Both success and failed conditions cannot be true at the same time")
    for type_, title in (("Succeeded", "Success"), ("Failed", "Failed")):
        if condition_is(old.status.conditions, type_) and not condition_is(conditions, type_):
            errors.invalid("status.conditions", None, f"{title} condition cannot be set to false once it is true")
