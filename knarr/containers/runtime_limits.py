"""The names under which knarr's container runtime tells the kubelet what the node's isolation cannot do."""

IGNORED_SETTINGS = "ignored_settings"
"""The key under which a verbose ContainerStatus reports the settings that have no effect, as a JSON list of texts."""
USER_NAMESPACES = "UserNamespacesAvailable"
"""The type of a runtime condition that exists only if it is false. Its message says why."""
