"""Docker containers, implemented with pod sandboxes of the runtime. See README.md."""
