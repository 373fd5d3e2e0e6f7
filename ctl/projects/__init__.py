"""Code shared by the commands that load Compose projects, build images and watch source files."""
