"""The kinds of storage.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("storage.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "StorageClass",
        "storageclasses",
        short_names="sc",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_storage_class",
        validation="knarr.control.api.validation.storage:validate_storage_class",
        warnings="knarr.control.api.admission.warnings:storage_class_warnings",
        update_validation="knarr.control.api.validation.storage:validate_storage_class_update",
        columns="NAME|PROVISIONER=provisioner|RECLAIMPOLICY=reclaimPolicy or Delete"
        "|VOLUMEBINDINGMODE=volumeBindingMode or Immediate|ALLOWVOLUMEEXPANSION=allowVolumeExpansion|AGE",
        description="knarr.control.api.describers.storage:describe_storage_class",
    ),
    GROUP.kind(
        "CSIDriver",
        "csidrivers",
        namespaced=False,
        defaults="knarr.control.api.defaults:default_storage_driver",
        validation="knarr.control.api.validation.csi:validate_driver",
        update_validation="knarr.control.api.validation.csi:validate_driver_update",
        warnings="knarr.control.api.admission.warnings:driver_warnings",
        columns="NAME|ATTACHREQUIRED=spec.attachRequired|PODINFOONMOUNT=spec.podInfoOnMount"
        "|STORAGECAPACITY=spec.storageCapacity|TOKENREQUESTS|REQUIRESREPUBLISH=spec.requiresRepublish"
        "|MODES=spec.volumeLifecycleModes or <none>|AGE",
        cells="knarr.control.api.printers.storage:driver_cells",
    ),
    GROUP.kind(
        "CSINode",
        "csinodes",
        namespaced=False,
        subresources="status",
        on_status="knarr.control.apiserver.admission.strategy:keep_metadata",
        validation="knarr.control.api.validation.csi:validate_node",
        update_validation="knarr.control.api.validation.csi:validate_node_update",
        columns="NAME|DRIVERS=len(spec.drivers)|AGE",
    ),
    GROUP.kind(
        "CSIStorageCapacity",
        "csistoragecapacities",
        namespaced=True,
        validation="knarr.control.api.validation.csi:validate_capacity",
        update_validation="knarr.control.api.validation.csi:validate_capacity_update",
        columns="NAME|CREATED AT",
        cells="knarr.control.api.printers.core:created_at",
    ),
    GROUP.kind(
        "VolumeAttachment",
        "volumeattachments",
        namespaced=False,
        subresources="status",
        validation="knarr.control.api.validation.csi:validate_attachment",
        update_validation="knarr.control.api.validation.csi:validate_attachment_update",
        status_is_checked=True,
        fields="knarr.control.api.selectable:ATTACHMENT",
        columns="NAME|ATTACHER=spec.attacher|PV=spec.source.persistentVolumeName|NODE=spec.nodeName"
        "|ATTACHED=status.attached|AGE",
    ),
    GROUP.kind(
        "VolumeAttributesClass",
        "volumeattributesclasses",
        short_names="vac",
        namespaced=False,
        validation="knarr.control.api.validation.csi:validate_attributes_class",
        update_validation="knarr.control.api.validation.csi:validate_attributes_class_update",
        columns="NAME|DRIVERNAME=driverName|AGE",
    ),
)
