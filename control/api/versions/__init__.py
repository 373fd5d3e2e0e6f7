"""Conversion of built-in kinds between the storage version and other versions. Kinds name these functions. Pure."""
