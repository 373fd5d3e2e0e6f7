"""The stable name of ``ctl.admin.service``, which systemd units and running supervisors have stored."""

import runpy

if __name__ == "__main__":
    runpy.run_module("ctl.admin.service", run_name="__main__")
