"""File helpers for durable writes, size-limited reads, versioned records and reserved disk space."""
