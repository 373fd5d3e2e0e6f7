"""Shell completion.

``ctl/lib/parsing/completion_scripts.py`` has the shell scripts, which call ``ctl __complete`` in ``ctl/complete.py``.
``cursor.py`` locates the cursor in the command line, and ``values.py`` finds the candidates for that position.
"""
