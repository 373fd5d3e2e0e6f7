"""Generates Compose projects, and compares how ``ctl compose config`` and ``docker compose config`` read them."""
