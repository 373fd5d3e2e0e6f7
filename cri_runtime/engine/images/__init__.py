"""Docker's images, on the runtime's image service."""
