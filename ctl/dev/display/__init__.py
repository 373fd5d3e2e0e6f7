"""Displays the plan and the services' status in the terminal and in the web UI."""
