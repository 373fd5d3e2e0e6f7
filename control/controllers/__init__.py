"""The controllers, grouped by subject, and the controller manager that runs them under leader election."""
