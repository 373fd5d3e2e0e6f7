"""Plans what ``ctl dev`` will build, deploy, watch and forward. Planning needs no cluster."""
