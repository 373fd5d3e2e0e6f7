"""Runs a Compose project under ``ctl dev`` on the Compose engine."""
