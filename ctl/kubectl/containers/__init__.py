"""Commands that connect to the containers of a pod."""
