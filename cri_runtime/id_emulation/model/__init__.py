"""Linux's rules for users and permissions. The modules are pure, and a test compares them with the kernel."""
