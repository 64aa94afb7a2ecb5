"""Reading records, alone or in a consumer group."""
