"""The administration of API v3: the cluster, topics, settings and consumer groups. The brokers apply the ACLs of the caller."""
