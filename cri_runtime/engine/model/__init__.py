"""The container record, its settings, and their translation to CRI and to API responses."""
