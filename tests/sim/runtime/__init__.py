"""A container runtime that runs no processes. Start reading at ``daemon.py``."""
