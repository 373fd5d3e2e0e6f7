"""The cluster on this host: its state directory, its processes, and its membership in a larger cluster."""
