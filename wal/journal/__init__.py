"""The write-ahead journal of a node, and its replay after a stop or a crash."""
