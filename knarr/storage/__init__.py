"""Reads and writes files: durably, within limits, and across versions."""
