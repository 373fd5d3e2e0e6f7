"""Parsers for the formats of field values, such as quantities, times, schedules and selectors."""
