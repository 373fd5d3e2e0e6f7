"""The built-in kinds, with one module per API group. To add a kind, declare it in the module of its group.

Most kinds are stored. Metrics (``MEASURED``) and reviews (``ANSWERED``) are computed for each request instead.
"""

from knarr.control.api.groups import (
    admissionregistration,
    apiextensions,
    apiregistration,
    apps,
    authentication,
    authorization,
    autoscaling,
    batch,
    certificates,
    coordination,
    core,
    discovery,
    events,
    flowcontrol,
    metrics,
    networking,
    node,
    policy,
    rbac,
    resource,
    scheduling,
    storage,
    storagemigration,
)
from knarr.control.api.kind import Kind

SERVED: tuple[Kind, ...] = (
    *core.KINDS,
    *apps.KINDS,
    *batch.KINDS,
    *discovery.KINDS,
    *coordination.KINDS,
    *autoscaling.KINDS,
    *policy.KINDS,
    *rbac.KINDS,
    *apiextensions.KINDS,
    *apiregistration.KINDS,
    *admissionregistration.KINDS,
    *scheduling.KINDS,
    *storage.KINDS,
    *networking.KINDS,
    *node.KINDS,
    *certificates.KINDS,
    *events.KINDS,
    *flowcontrol.KINDS,
    *resource.KINDS,
    *storagemigration.KINDS,
    *metrics.KINDS,
    *authorization.KINDS,
    *authentication.KINDS,
)
"""All built-in kinds, in lookup order. Earlier kinds win, so ``events`` refers to the core group's Event."""
