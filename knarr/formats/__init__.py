"""Parses and formats text."""
