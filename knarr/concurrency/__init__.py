"""Tasks, threads and timers within one process."""
