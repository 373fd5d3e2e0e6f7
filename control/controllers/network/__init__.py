"""The controllers of endpoints, load balancers, ingresses and gateways."""
