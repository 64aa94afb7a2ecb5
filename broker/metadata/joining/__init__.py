"""The identity of a data directory, and how its node creates or joins a cluster."""
