"""The CEL functions and operators. Importing a module of this package registers its functions in ``OVERLOADS``."""

from knarr.control.api.cel.library import addresses, authorizer, kubernetes, lists, standard, strings, timestamps
from knarr.control.api.cel.overloads import OVERLOADS

__all__ = ["OVERLOADS", "addresses", "authorizer", "kubernetes", "lists", "standard", "strings", "timestamps"]
