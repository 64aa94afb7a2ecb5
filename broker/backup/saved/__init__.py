"""Reads single topics, their batches and the positions of their groups from a backup, and changes nothing."""
