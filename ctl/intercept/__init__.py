"""``ctl intercept``: a program of the host takes the place of a workload's container."""
