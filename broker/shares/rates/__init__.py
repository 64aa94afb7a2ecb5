"""Gets the tokens of a group's rate limiter from its coordinator, for the queues of this node."""
