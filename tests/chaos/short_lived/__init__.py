"""Short-lived real producers that do not wait for responses, on real nodes: `python -m tests.chaos.short_lived`."""
