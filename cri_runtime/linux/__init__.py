"""Thin wrappers around the Linux system calls that the runtime needs.

The runtime's ctypes calls into the kernel belong here.
"""
