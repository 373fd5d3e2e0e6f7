"""Prints YAML like kubectl, see ``control.answers.yamltext``."""

from control.answers.yamltext import dump, in_order

__all__ = ["dump", "in_order"]
