"""What goes into and comes out of a container: attach, exec, logs, files and resource usage."""
