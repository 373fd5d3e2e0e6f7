"""The node itself: its object, its lease and its certificates."""
