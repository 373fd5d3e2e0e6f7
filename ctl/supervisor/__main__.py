"""Starts the supervisor: ``python -I -S .../ctl/supervisor/__main__.py RUN LOG``.

The ``-S`` flag skips the ``site`` module, which saves a fifth of the process's memory.
"""

import os
import sys

if __name__ == "__main__":
    above = os.path.abspath(f"{__file__}/../../..")  # noqa: PTH100
    is_package = os.access(f"{above}/__init__.py", os.F_OK)  # or else it is a checkout
    sys.path.append(os.path.dirname(above) if is_package else above)  # noqa: PTH120
    from knarr.ctl.supervisor.loop import main

    main(*sys.argv[1:])
