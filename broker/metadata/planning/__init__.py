"""Pure functions that decide where replicas belong, and the steps that move them there."""
