"""Step 2: decides what to build, deploy, watch and forward, and where. Needs no cluster."""
