"""The HTTP reverse proxy for Ingresses and Gateways. It runs in a separate process while there are routes."""
