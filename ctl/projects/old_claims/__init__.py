"""Moves the data of a Compose project that knarr 0.10 or earlier ran on pods to the engine's volumes."""
