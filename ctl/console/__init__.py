"""The user's terminal and text files."""
