"""Runs ``ctl`` as ``python -m knarr.ctl``."""

from knarr.ctl.main import main

main()
