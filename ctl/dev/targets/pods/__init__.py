"""Runs an application on the pods of the local cluster. Start with ``target.py``."""
