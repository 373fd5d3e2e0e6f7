"""Gives a converted Compose project what Compose would: its ports, its volumes and its start order."""
