"""Compares Go templates, JSONPath and custom columns in ctl with those of docker and kubectl."""
