"""ctl's cluster-independent libraries for argument parsing, printing, terminal I/O and kustomize."""
