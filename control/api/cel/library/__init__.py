"""The functions and operators of expressions. Each module adds its own to ``OVERLOADS`` when it is imported."""

from knarr.control.api.cel.library import addresses, authorizer, kubernetes, lists, standard, strings, timestamps
from knarr.control.api.cel.overloads import OVERLOADS

__all__ = ["OVERLOADS", "addresses", "authorizer", "kubernetes", "lists", "standard", "strings", "timestamps"]
