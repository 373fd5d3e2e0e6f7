"""The stable name of ``knarr.ctl.admin.service``, which systemd units and running supervisors have stored."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.admin.service", run_name="__main__")
