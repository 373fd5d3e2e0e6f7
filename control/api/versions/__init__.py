"""Convert built-in kinds between their storage version and their other API versions. Pure."""
