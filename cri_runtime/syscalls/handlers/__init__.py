"""The handlers of the intercepted system calls. ``../table.py`` lists them.

A handler receives the calling thread and the call's arguments, each as the unsigned value of a register. It resolves
and checks them, and then either answers the call itself or acts through the thread's ``../interfaces.py``. It returns a
``Result`` (see ``../results.py``), or raises OSError to make the call fail.
"""
