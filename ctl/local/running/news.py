"""The former name of ``knarr.ctl.local.host.restart_events``."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.local.host.restart_events", run_name="__main__")
