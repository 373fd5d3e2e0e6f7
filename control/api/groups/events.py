"""The kinds of events.k8s.io/v1."""

from control.api.groups.group import Group

GROUP = Group("events.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "Event",
        "events",
        short_names="ev",
        namespaced=True,
        stored_as="v1",
        to_stored="control.api.versions.events:to_stored",
        from_stored="control.api.versions.events:from_stored",
        validation="control.api.versions.events:validate",
        update_validation="control.api.versions.events:validate_update",
        fields="control.api.selectable:EVENT",
    ),
)
