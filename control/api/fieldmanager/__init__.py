"""Field ownership for server-side apply: field sets, object structure and managedFields."""
