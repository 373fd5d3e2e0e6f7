"""Process infrastructure for knarr's services: startup, shutdown, metrics, subprocesses and file watching."""
