"""Apache Kafka's own integration tests, with Chronik's nodes in the place of their embedded cluster."""
