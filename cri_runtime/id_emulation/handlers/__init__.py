"""The handlers of the intercepted system calls. ``../calls.py`` lists them.

A handler gets the calling thread and the call's arguments, as the unsigned contents of registers. It ends in one of
three ways:

- It returns None, and the kernel executes the call. The kernel sees root, so the handler has checked the permissions.
- It returns the call's result, after it has executed the call itself. The result is a number or a ``NewDescriptor``.
- It raises OSError, and the call fails with that error.
"""
