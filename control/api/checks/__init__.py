"""Building blocks of validation: field errors, and the syntax of names and string formats."""
