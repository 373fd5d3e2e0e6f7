"""Merge patch, JSON patch, strategic merge patch, and the three-way patch of client-side apply."""
