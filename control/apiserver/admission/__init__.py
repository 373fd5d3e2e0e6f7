"""Admission control: mutates or rejects a write before it is stored."""
