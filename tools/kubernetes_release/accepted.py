"""The findings that need no change in knarr. A test fails if an entry no longer matches any finding."""

ACCEPTED = {
    # Names are not part of the wire format. knarr names this field as JSON does.
    r"field \S+\.BoundObjectReference\.(uid: only|uID: is missing)",
    # Kubernetes 1.37 has removed these fields, but objects that an earlier knarr stored may contain them.
    r"field \S+\.(NodeAllocatableResourceClaimStatus\.resources|Device\.nodeAllocatableResourceMappings): only",
    r"message \S+\.NodeAllocatableResourceMapping: only",
    # A kubelet sends mount options only to a runtime that reports support for them, which knarr's runtime does not.
    r"field runtime\.v1\.(Mount|RuntimeFeatures)\.mount_options: is missing",
    # The kubelet does not use these parts of what device drivers and plugins send.
    r"field \S+\.(Device\.share_id|Device\.topology|RegisterRequest\.options): is missing",
    # The Go type has a constant for the empty string, but validation rejects that value.
    r"""marker \S+\.ServiceSpec\.ipFamilies: enum is 'IPv4,IPv6' instead of '"",IPv4,IPv6'\n""",
    # Kubernetes has removed these gates. It always drops the fields of the first, and keeps the field of the second.
    r"gate DynamicKubeletConfig: is in FEATURE_GATES, but not in",
    r"gate CSIStorageCapacity: is not in Kubernetes' list",
    # The tag names a gate that does not exist. The field depends on PodCertificateRequest.
    r"gate PodCertificateProjection: is not in Kubernetes' list",
    # These fields are not part of stored objects.
    r"gate .* list (ListMeta\.shardInfo|ListOptions\.shardSelector|PodLogOptions\.stream)$",
    # Kubernetes' API server keeps this field even if the gate is off.
    r"gate .* list ContainerStatus\.stopSignal$",
    # knarr drops the messages that contain these fields.
    r"gate .* list (TypedObjectReference\.namespace|VolumeStatus\.image)$",
}
"""Regular expressions for the beginnings of findings."""
