"""Compatibility entry point: systemd units installed by older versions run ``python -m knarr.ctl.lab.service``."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.admin.service", run_name="__main__")
