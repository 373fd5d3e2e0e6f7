"""CSI volumes: discovers the storage drivers of this node, and calls them to mount volumes."""
