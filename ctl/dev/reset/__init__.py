"""``ctl dev --reset``: deletes the data of one service, and starts it again."""
