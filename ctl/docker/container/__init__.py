"""Implements ``ctl container``, a Docker-compatible command-line client for the Docker Engine API.

Each command is imported on first use.
"""

from knarr.ctl.docker.container.group import container

__all__ = ["container"]
