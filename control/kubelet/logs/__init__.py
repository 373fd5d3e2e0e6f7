"""The logs of containers: their paths, reading and rotation."""
