"""The former name of ``ctl.local.host.restart_events``."""

import runpy

if __name__ == "__main__":
    runpy.run_module("ctl.local.host.restart_events", run_name="__main__")
