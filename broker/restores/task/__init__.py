"""Runs the restore of one topic as a task of the cluster: on the controller, and on the leaders of its partitions."""
