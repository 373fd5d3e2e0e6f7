"""Commands that change or delete existing objects."""
