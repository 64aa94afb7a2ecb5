"""Web services of a node, which run in a helper process as Kafka clients."""
