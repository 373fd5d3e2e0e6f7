"""What all requests pass: the audit log, metrics, and their turns."""
