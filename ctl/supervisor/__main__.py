"""Start the supervisor: ``python -I -S knarr/ctl/supervisor/__main__.py RUN LOG``. ``site`` would take a fifth of its
memory."""

import os
import sys

if __name__ == "__main__":
    root = os.path.abspath(f"{__file__}/../../../..")  # noqa: PTH100
    sys.path.append(root)
    from knarr.ctl.supervisor.loop import main

    main(*sys.argv[1:])
