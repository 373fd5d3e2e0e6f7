"""Well-known labels, annotations, objects and events through which components share information."""
