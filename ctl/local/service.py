"""The former name of ``knarr.ctl.admin.service``. A running 0.8 cluster uses this name until it is upgraded."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.admin.service", run_name="__main__")
