"""Clusters that span several hosts: discovery, joining, and control plane membership."""
