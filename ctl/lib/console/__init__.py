"""Terminal I/O, and reading the user's text files."""
