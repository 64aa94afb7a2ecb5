"""Stand-ins for the commands of Kafka's container images. Only the image installs them, so they never hide a real Kafka's."""
