"""kubectl's commands, one module per command."""
