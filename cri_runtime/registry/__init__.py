"""An OCI image registry (distribution-spec 1.1). It is started by ``ctl up``, and can also run standalone."""
