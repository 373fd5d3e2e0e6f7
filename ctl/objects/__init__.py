"""The objects that a command names, reads from files, or makes."""
