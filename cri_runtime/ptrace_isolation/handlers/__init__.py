"""The handlers of the system calls that refer to files, addresses or processes. ``../calls.py`` lists them.

A handler returns a result or raises OSError, like the handlers in ``id_emulation/handlers``, which it calls for the
permission checks. A handler may also be a generator that makes the thread execute other calls instead (see ``Steps``).
Returning None lets the kernel execute the call unchanged, which is right only if the arguments mean the same on the
host.
"""
