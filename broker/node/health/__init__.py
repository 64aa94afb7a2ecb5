"""Health, status and metrics of a node and its cluster."""
