"""The image store: its catalog, unpacked snapshots, pins and garbage collection."""
