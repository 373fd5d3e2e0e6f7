"""Dynamic Resource Allocation: the devices that drivers publish, which of them match a claim, and their allocation."""
