"""The blocking Kafka client of all Chronik's tools and libraries. It works with any Kafka-compatible cluster."""
