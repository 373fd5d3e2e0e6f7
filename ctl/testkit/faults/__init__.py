"""Runs a program behind a proxy that makes its writes to the API server fail."""
