"""Holds what all parts share: the settings of groups and topics, the node's context, and calls between nodes."""
