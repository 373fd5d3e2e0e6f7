"""The controllers for endpoints, load balancers, Ingresses and Gateways."""
