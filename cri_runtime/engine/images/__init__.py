"""Docker's image operations, implemented with the runtime's image service."""
