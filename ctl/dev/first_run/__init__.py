"""What comes before the first deployment: the questions about a project, and the start of the cluster."""
