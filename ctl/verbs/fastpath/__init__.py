"""Fast paths for the most common commands: ctl sends the arguments, and prints what the API server renders.

Each module declares a command's flags, and falls back to the module of the same name in ``ctl/verbs`` for everything
that the server cannot do. Unlike the warm process (``ctl/warm.py``), they also speed up the first command of a session,
and commands on other hosts.
"""
