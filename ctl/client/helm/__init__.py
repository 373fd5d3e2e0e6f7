"""Runs the installed ``helm``, and reads the releases that it has stored."""
