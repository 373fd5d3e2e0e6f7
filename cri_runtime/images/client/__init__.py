"""The registry client: configuration, TLS, authentication and retries."""
