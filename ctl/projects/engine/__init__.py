"""Runs a Compose project on the Docker engine, for ``ctl compose`` and ``ctl dev``."""
