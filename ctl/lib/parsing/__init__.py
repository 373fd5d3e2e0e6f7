"""Declares commands, parses command lines, and formats help."""
