"""Start the supervisor: ``python -I -S ctl/supervisor/__main__.py RUN LOG``. ``site`` would take a fifth of its
memory."""

import os
import sys

if __name__ == "__main__":
    root = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))  # noqa: PTH100, PTH120
    sys.path.append(root)
    from ctl.supervisor.loop import main

    main(*sys.argv[1:])
