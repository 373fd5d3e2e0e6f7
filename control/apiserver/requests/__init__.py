"""The filters that every request passes through: audit logging, metrics, and API Priority and Fairness."""
