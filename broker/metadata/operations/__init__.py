"""Changes of the metadata: the operations, the controller that sends them, and the state machine that runs them."""
