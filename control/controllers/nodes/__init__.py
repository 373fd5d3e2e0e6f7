"""The node lifecycle controller, and the allocation of pod CIDRs."""
