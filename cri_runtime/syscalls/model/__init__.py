"""Linux's rules for users and permissions.

These modules do no I/O. A test compares their results with those of the real kernel.
"""
