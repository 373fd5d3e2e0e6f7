"""Output formats. Pure."""
