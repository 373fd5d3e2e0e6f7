"""Compares sequences of everyday docker commands on our engine and on dockerd."""
