"""What every service needs: its start and exit, its metrics, and waiting for other programs and their files."""
