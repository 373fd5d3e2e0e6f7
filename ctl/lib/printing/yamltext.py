"""Prints YAML like kubectl, see ``control.commands.yaml_output``."""

from control.commands.yaml_output import dump, sort_keys

__all__ = ["dump", "sort_keys"]
