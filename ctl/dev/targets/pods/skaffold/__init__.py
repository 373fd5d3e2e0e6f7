"""Runs the sync rules, hooks and port forwards of skaffold.yaml in the edit loop."""
