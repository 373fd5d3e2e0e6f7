"""The commands of docker, with Compose and buildx."""
