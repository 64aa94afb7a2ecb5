"""Transaction coordinator: producer ids of transactional ids, and the two phases of a commit (KIP-98, KIP-890). See docs/guides/transactions.md."""
