"""``python -m knarr.ctl`` is ``ctl``."""

from knarr.ctl.main import main

main()
