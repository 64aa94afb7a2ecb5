"""Share groups: queues whose records are acknowledged one by one."""
