"""A client of the node's image service, and the build command that ``ctl compose`` also uses."""
