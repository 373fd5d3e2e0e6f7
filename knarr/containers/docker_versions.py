"""The versions of Docker's programs that knarr imitates. Clients check them to decide which features to use."""

DOCKER_VERSION = "29.8.0+knarr"
"""The version of the engine and of the built-in client. It matches the newest supported API version."""
COMPOSE_VERSION = "5.5.1+knarr"
BUILDX_VERSION = "0.34.1+knarr"
BUILDKIT_VERSION = "v0.13.0"
