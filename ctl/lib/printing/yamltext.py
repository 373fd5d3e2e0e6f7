"""Prints YAML like kubectl, see ``knarr.control.commands.yaml_output``."""

from knarr.control.commands.yaml_output import dump, sort_keys

__all__ = ["dump", "sort_keys"]
