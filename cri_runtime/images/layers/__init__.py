"""Reads, writes and safely unpacks image layers."""
