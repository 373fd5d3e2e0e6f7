"""Defines the backup file formats, and restores a state directory from a backup."""
