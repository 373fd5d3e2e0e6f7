"""Convert built-in kinds between their storage version and their other API versions.

This module is pure (it does no I/O).
"""
