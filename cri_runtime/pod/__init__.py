"""Create and manage pod sandboxes and containers for the CRI runtime."""
