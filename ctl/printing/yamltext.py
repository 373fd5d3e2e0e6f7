"""Prints YAML like kubectl, see ``control.answers.yamltext``."""

from control.answers.yamltext import dump, sort_keys

__all__ = ["dump", "sort_keys"]
