"""The name under which a running 0.8 cluster starts ``knarr.ctl.admin.service``, until it is upgraded."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.admin.service", run_name="__main__")
