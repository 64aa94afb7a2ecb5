"""The open logs of a node, and the work that moves their entries from memory to journal, segments and trash."""
