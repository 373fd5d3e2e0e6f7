"""The test kit: temporary clusters and namespaces for tests, from pytest, Python and the command line."""
