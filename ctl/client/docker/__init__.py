"""A client of the Docker Engine API, shared by ``ctl container`` and ``ctl compose``."""
