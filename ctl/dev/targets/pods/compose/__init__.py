"""Reproduces Compose's published ports, volumes and start order for a project that runs on pods."""
