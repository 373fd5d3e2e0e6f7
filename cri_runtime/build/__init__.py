"""Build an image from a Dockerfile and a build context."""
