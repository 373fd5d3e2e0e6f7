"""The handlers of the intercepted system calls. ``../calls.py`` lists them.

A handler receives the calling thread and the call's arguments. Each argument is the unsigned value of a register. A
handler finishes in one of three ways:

- It returns None, and the kernel executes the call. The handler must first check the emulated user's permissions,
  because the kernel treats every thread as root.
- It executes the call itself and returns the result, which is a number or a ``NewDescriptor``.
- It raises OSError, and the call fails with that error.
"""
