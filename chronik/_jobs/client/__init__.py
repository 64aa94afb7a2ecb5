"""Sets up share groups, lists their jobs and acts on them, through the blocking Kafka client."""
