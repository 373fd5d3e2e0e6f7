"""kubectl's commands, grouped by subject, with one module per command."""
