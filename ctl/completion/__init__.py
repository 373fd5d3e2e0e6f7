"""Shell completion.

``scripts.py`` has the shell scripts, which call ``ctl __complete`` in ``answer.py``. ``line.py`` locates the cursor in
the command line, and ``values.py`` finds the candidates for that position.
"""
