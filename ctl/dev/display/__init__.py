"""Step 4: shows a plan, and the state of the services in the terminal and in the web UI."""
