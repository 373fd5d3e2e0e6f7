"""The handlers of the system calls that refer to files, addresses or processes. ``../calls.py`` lists them.

A handler can do one of three things:

- It can return the call's result, or raise OSError. The kernel then skips the call.
- It can be a generator that makes the thread execute other system calls instead (see ``Steps`` in ``../scratch.py``).
- It can return None, which lets the kernel execute the call unchanged. This is correct only if the arguments need no
  translation.

For permission checks, these handlers call the handlers in ``id_emulation/handlers``.
"""
