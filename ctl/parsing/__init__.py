"""Command lines: how commands are declared, parsed and explained."""
