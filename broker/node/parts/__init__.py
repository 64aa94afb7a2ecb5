"""The parts of a node, before and after it has joined its cluster."""
