"""The cluster's processes: start, health, supervision and what they leave behind."""
