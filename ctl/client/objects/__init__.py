"""Resolves, reads and generates the API objects that commands work on."""
