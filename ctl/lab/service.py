"""Compatibility entry point: systemd units installed by older versions run ``python -m ctl.lab.service``."""

import runpy

if __name__ == "__main__":
    runpy.run_module("ctl.admin.service", run_name="__main__")
