"""Commands that run, expose, scale and roll out workloads."""
