"""The client's side of a build context. ``ctl`` and the container engine both use it."""
