"""Fast paths for the most common commands, in which the API server does the work and ctl prints the result.

Each module declares a command's flags. If the server cannot handle a command line, ctl falls back to the "full path",
the client-side implementation in the module of the same name under ``ctl/kubectl``. Unlike the preloaded background
process (``ctl/warm.py``), fast paths also speed up the first command of a session, and commands on other hosts.
"""
