"""``ctl intercept``: runs a local program in place of a workload's container."""
