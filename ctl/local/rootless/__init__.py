"""A cluster without root: the namespaces in which its user is root, and their way to the outside."""
