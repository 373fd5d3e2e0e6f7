"""The steps that every request passes: the audit log, metrics, and the queue for its turn."""
