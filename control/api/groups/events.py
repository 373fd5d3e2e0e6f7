"""The kinds of events.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("events.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "Event",
        "events",
        short_names="ev",
        namespaced=True,
        stored_as="v1",
        to_stored="knarr.control.api.versions.events:to_stored",
        from_stored="knarr.control.api.versions.events:from_stored",
        cells="knarr.control.api.printers.core:event_cells",
        validation="knarr.control.api.versions.events:validate",
        update_validation="knarr.control.api.versions.events:validate_update",
        fields="knarr.control.api.selectable:EVENT",
    ),
)
