"""Calls to the runtime: its state, its events and its images."""
