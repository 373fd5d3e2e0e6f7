"""Output formats. This module is pure (it does no I/O)."""
