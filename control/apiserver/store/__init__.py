"""The store behind the API: transactions, encryption, and the watch caches."""
