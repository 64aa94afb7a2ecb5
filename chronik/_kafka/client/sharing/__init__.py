"""The share consumer: it fetches records with a lock, and acknowledges them one by one (KIP-932)."""
