"""The system calls of containers whose users are emulated, with one handler for each call. See README.md."""
