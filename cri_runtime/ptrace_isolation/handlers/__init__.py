"""The handlers of the system calls that name something of the container. ``../calls.py`` lists them.

A handler ends like those of ``id_emulation/handlers``, which it calls for the permission checks. It may also be a
generator that makes the thread execute other calls instead (see ``Steps``). It returns None only if the call's own
arguments mean the same on the host.
"""
