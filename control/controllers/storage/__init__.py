"""The controllers of persistent volumes, their claims and their attachments."""
