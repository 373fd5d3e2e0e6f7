"""Container input and output: attach, exec, health checks, logs, files and resource usage."""
