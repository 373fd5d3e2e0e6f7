"""Builds for Docker's clients: the classic builder and BuildKit, both translated to the runtime's ``Images.Build``."""
