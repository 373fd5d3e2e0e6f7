"""``ctl dev``: builds an application, runs it in the local cluster, and updates it when its sources change."""
