"""Reads skaffold.yaml, and runs its hooks and port forwards in the edit loop."""
