"""Admission logic for LimitRanges, quotas, Pod Security, webhook matching and warnings."""
