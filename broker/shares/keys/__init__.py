"""Decides which due jobs become ready: by offset, or by the slots and turns of their keys."""
