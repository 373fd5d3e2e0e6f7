"""Generated file trees, and the rules that every command which carries them must follow."""
