"""The kinds of coordination.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("coordination.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "Lease",
        "leases",
        namespaced=True,
        validation="knarr.control.api.validation.cluster:validate_lease",
        columns="NAME|HOLDER=spec.holderIdentity|AGE",
    ),
)
