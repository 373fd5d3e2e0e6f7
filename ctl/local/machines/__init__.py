"""A cluster on several machines: how they find each other, and their control planes."""
