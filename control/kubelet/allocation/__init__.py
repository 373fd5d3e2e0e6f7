"""Resources that belong to one pod alone: devices and user ids."""
