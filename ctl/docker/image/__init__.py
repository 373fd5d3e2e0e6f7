"""Implements ``ctl image``, the Docker-style image commands. Each command is imported on first use."""

from knarr.ctl.docker.image.group import image

__all__ = ["image"]
