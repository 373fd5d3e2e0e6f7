"""The lowest layer of ctl: argument parsing, printing, the console and kustomize. It knows no cluster."""
