"""Commands for node maintenance."""
