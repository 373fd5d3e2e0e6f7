"""Node housekeeping: image garbage collection, eviction under resource pressure, and the loop that runs them."""
