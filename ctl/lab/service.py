"""Units of systemd that older versions have installed run ``python -m ctl.lab.service``."""

import runpy

if __name__ == "__main__":
    runpy.run_module("ctl.local.service", run_name="__main__")
