"""An alias of ``knarr.ctl.admin.service``. Installed systemd units and running supervisors refer to this name."""

import runpy

if __name__ == "__main__":
    runpy.run_module("knarr.ctl.admin.service", run_name="__main__")
