"""Generated Dockerfiles and build contexts, and the images that knarr and BuildKit build from them."""
